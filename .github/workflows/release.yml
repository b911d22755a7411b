name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/checks.yml
    with:
      mode: full
      additional-steps: nemesis

  # Everything is built before anything is published, so that a failed build cannot leave half a release behind.
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the go command makes the version from the tags
          persist-credentials: false
      - name: check that the release has been recorded, and that the secrets for publishing are set
        run: |
          if [ ! -e "integration/released/$GITHUB_REF_NAME.sql.gz" ]; then
            echo "$GITHUB_REF_NAME has not been recorded: run make record for the next version, as described in CONTRIBUTING.md" >&2
            exit 1
          elif [ "$HAS_TOKENS" != true ]; then
            echo "a secret is missing: set NPM_TOKEN and PYPI_TOKEN in the repository's settings, and re-run the failed jobs" >&2
            exit 1
          fi
        env:
          HAS_TOKENS: ${{ secrets.NPM_TOKEN != '' && secrets.PYPI_TOKEN != '' }}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: go.mod
          cache: false # what is published depends on no other run
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - run: make release
      - run: make packages VERSION="$GITHUB_REF_NAME"
      - name: build the images for all platforms, and start one of them
        run: |
          docker buildx bake --file deploy/images.hcl
          docker buildx bake --file deploy/images.hcl --set default.platform=linux/amd64 --load
          docker run --rm "$IMAGE" version
        env:
          IMAGE: jetbox:candidate
      - run: tar -cf dist.tar dist # an artifact does not keep the permissions of its files
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist
          path: dist.tar

  publish:
    needs: [check, build]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: write # the release and its files
      packages: write # the images
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
      - run: tar -xf dist.tar
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}:$GITHUB_REF_NAME" docker buildx bake --file deploy/images.hcl --push
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --notes "$NOTES" dist/jetbox-* dist/checksums.txt
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
          NOTES: "[What has changed](${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md)"

  packages:
    needs: publish
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
      - run: tar -xf dist.tar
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
