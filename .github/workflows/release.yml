name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The container of ci.yml. Debian 12 is the oldest tested system, and the binary can depend on
    # the version of the C library that it is built with.
    container:
      image: rust:1-bookworm
      options: --init --privileged --tmpfs /dev/shm:rw,exec,size=8g
    env:
      PGHERD_TEST_UPGRADE: "yes"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: |
          version=$(sh scripts/version "$GITHUB_REF_NAME")
          echo "RELEASE_DIR=target/packages/$version" >>"$GITHUB_ENV"
      - run: sh scripts/install-deps dpkg-dev rpm
      - run: make release
      - run: make test SUITE=packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: ${{ env.RELEASE_DIR }}
          if-no-files-found: error

  # A separate job, so that no build script runs with write access. A maintainer publishes the draft.
  draft:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --prerelease="$PRERELEASE" \
            --title "pgherd ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)." \
            pgherd* SHA256SUMS
