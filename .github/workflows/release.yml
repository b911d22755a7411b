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
      - name: check that the release has been recorded
        run: |
          if [ ! -e "integration/released/$GITHUB_REF_NAME.sql.gz" ]; then
            echo "$GITHUB_REF_NAME has not been recorded: run make record for the next version, as described in deploy/RELEASING.md" >&2
            exit 1
          fi
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: "1.27" # the release of newest_go in .ci/run, with its newest patch
          check-latest: true
          cache: false # a release must not depend on files from another workflow run
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "24"
          package-manager-cache: false
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - run: make release
      - run: make packages VERSION="$GITHUB_REF_NAME"
      - run: deploy/try-release "$GITHUB_REF_NAME"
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

  # Each registry has its own job, so that one cannot block the others. A job that is run again publishes only what is missing.
  github:
    needs: [check, build]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
      - run: tar -xf dist.tar
      # The release stays a draft until it has all of its files.
      - run: |
          gh release view "$GITHUB_REF_NAME" >/dev/null ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --prerelease="$PRERELEASE" --notes "$NOTES"
          draft=$(gh release view "$GITHUB_REF_NAME" --json isDraft --jq .isDraft)
          if [ "$draft" = true ]; then
            gh release upload "$GITHUB_REF_NAME" --clobber dist/jetbox-* dist/checksums.txt
            gh release edit "$GITHUB_REF_NAME" --draft=false
          fi
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
          NOTES: "[What has changed](${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md)"

  image:
    needs: [check, build]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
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
      # An image that already exists for this version is not replaced. A prerelease is not tagged as latest.
      - run: |
          name=ghcr.io/${GITHUB_REPOSITORY,,}
          export IMAGE=$name:$GITHUB_REF_NAME
          docker buildx imagetools inspect "$IMAGE" >/dev/null || docker buildx bake --file deploy/images.hcl --push
          if [[ $GITHUB_REF_NAME != *-* ]]; then docker buildx imagetools create --tag "$name:latest" "$IMAGE"; fi

  # Trusted publishing needs no secret: npm and PyPI identify this workflow by its file name and environment.
  # See "Before the first release" in deploy/RELEASING.md.
  npm:
    needs: [check, build]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
      - run: tar -xf dist.tar
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "24" # its npm supports OIDC, which needs 11.5.1 or newer
          check-latest: true
          package-manager-cache: false
      # The main package comes last, so that nobody can install it without its binary.
      - run: |
          version=${GITHUB_REF_NAME#v} tag=latest
          if [[ $version == *-* ]]; then tag=next; fi
          for file in dist/npm/jetboxhq-*.tgz "dist/npm/jetbox-$version.tgz"; do
            name=$(tar -xOzf "$file" package/package.json | node -p 'JSON.parse(fs.readFileSync(0)).name')
            test -n "$(npm view "$name@$version" version 2>/dev/null)" || npm publish --access public --tag "$tag" "./$file"
          done
        env:
          NPM_CONFIG_LOGLEVEL: verbose # only this level says why authentication with OIDC has failed

  pypi:
    needs: [check, build]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
      - run: tar -xf dist.tar
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2
        with:
          packages-dir: dist/pypi
          skip-existing: true
