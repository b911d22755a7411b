name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/ci.yml

  publish:
    needs: check
    runs-on: ubuntu-latest
    timeout-minutes: 60
    permissions:
      contents: write # the release and its files
      packages: write # the images
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the go command makes the version from the tags
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: go.mod
          cache: false # what is published depends on no other run
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make images IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}:$GITHUB_REF_NAME" # makes the files of the release, too
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "$NOTES" dist/jetbox-* dist/checksums.txt
        env:
          GH_TOKEN: ${{ github.token }}
          NOTES: "[What has changed](${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md)"

  packages:
    needs: publish
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the go command makes the version from the tags
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: go.mod
          cache: false
      - run: make packages VERSION="$GITHUB_REF_NAME"
      # Both uploads skip what is already published, so that the job can be run again. The main package follows its binaries.
      - run: |
          npm config set //registry.npmjs.org/:_authToken "$NPM_TOKEN"
          version=${GITHUB_REF_NAME#v} tag=latest
          if [[ $version == *-* ]]; then tag=next; fi
          for file in dist/npm/jetbox-[a-z]*.tgz "dist/npm/jetbox-$version.tgz"; do
            name=$(basename "$file" "-$version.tgz")
            test -n "$(npm view "$name@$version" version 2>/dev/null)" || npm publish --tag "$tag" "./$file"
          done
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
      - run: pipx run twine==6.1.0 upload --non-interactive --skip-existing dist/pypi/*.whl
        env:
          TWINE_USERNAME: __token__
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
