# CONTRIBUTING.md lists what the repository's owner must set up.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # The container of ci.yml.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns=host --tmpfs /dev/shm:rw,exec,size=8g
    env:
      PGHERD_TEST_UPGRADE: "yes"
      REGISTRY: ${{ vars.REGISTRY }}
      ARM64_BINARY: target/portable/aarch64-unknown-linux-gnu/dist/pgherd
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The gate builds the previous release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check the registry, and that the tag matches the version
        run: |
          : "${REGISTRY:?this variable of the repository is not set; see CONTRIBUTING.md}"
          version=$(sh scripts/version "$GITHUB_REF_NAME")
          echo "RELEASE_DIR=target/packages/$version" >>"$GITHUB_ENV"
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Loop devices that the kernel adds later do not appear in a container's /dev.
      - run: for n in $(seq 0 63); do [ -e "/dev/loop$n" ] || mknod "/dev/loop$n" b 7 "$n"; done
      - run: make test SUITE=release
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: make portable-aarch64
      - name: Start both binaries with glibc 2.28
        run: make test SUITE=packages PART=portable PROGRAM=target/gate/pgherd ARM64_PROGRAM="$ARM64_BINARY"
      - name: Package the binaries that have been tested
        run: make release PROGRAM=target/gate/pgherd ARM64_PROGRAM="$ARM64_BINARY"
      - name: Package the chart, with this release's image as its default
        shell: bash
        run: |
          version=${GITHUB_REF_NAME#v}
          cp -R config/helm "$RUNNER_TEMP/chart"
          sed -i "s|^image: \"\"\$|image: $REGISTRY/${GITHUB_REPOSITORY,,}:$version|" "$RUNNER_TEMP/chart/values.yaml"
          grep "^image: $REGISTRY/" "$RUNNER_TEMP/chart/values.yaml"
          "$(sh scripts/fetch-store helm)" package "$RUNNER_TEMP/chart" --version "$version" --app-version "$version" --destination "$RELEASE_DIR"
          cd "$RELEASE_DIR"
          sha256sum "pgherd-$version.tgz" >>SHA256SUMS
      - name: Check that the gate still holds, and publish its report
        if: ${{ !cancelled() }}
        # Naming the shell enables pipefail.
        shell: bash
        run: make release-report | tee -a "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: gate
          path: |
            target/gate
            target/test-logs
          retention-days: 14
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: ${{ env.RELEASE_DIR }}
          if-no-files-found: error

  image:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: release
      - run: sudo apt-get update && sudo apt-get install -y podman qemu-user-static
      - run: |
          mkdir images
          for architecture in amd64 arm64; do
            sh scripts/image release/pgherd_*_"$architecture".deb --platform "linux/$architecture" --pull=always
            test "$(podman run --rm --pull=never --platform "linux/$architecture" pgherd pgherd --version)" = "pgherd ${GITHUB_REF_NAME#v}"
            podman save --format oci-archive --output "images/pgherd-${GITHUB_REF_NAME#v}-image-$architecture.tar" pgherd
          done
          cd images
          sha256sum pgherd* >IMAGE_SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: images
          path: images
          if-no-files-found: error

  # A separate job, so that no build script runs with the key or with write access. When a maintainer
  # publishes the draft, publish.yml distributes its files.
  draft:
    needs: image
    runs-on: ubuntu-latest
    timeout-minutes: 30
    environment: release
    # The versions of gpg and rpm that the tests use.
    container: debian:12
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates createrepo-c dpkg-dev gh git gnupg rpm
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: "{packages,images}"
          merge-multiple: true
          path: release
      - name: Start from the repositories of the latest release
        run: |
          mkdir repository
          latest=$(gh api "repos/$GH_REPO/releases?per_page=100" --jq 'map(select((.draft or .prerelease) | not)) | max_by(.published_at) | .tag_name // empty')
          if [ -n "$latest" ]; then
            gh release download "$latest" --pattern pgherd-repository.tar
            tar -C repository -xf pgherd-repository.tar
          fi
      - name: Sign
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
          KEY_PASSPHRASE: ${{ secrets.KEY_PASSPHRASE }}
        run: |
          if [ -z "$SIGNING_KEY" ]; then
            echo "::error::The secret SIGNING_KEY is not set. See CONTRIBUTING.md."
            exit 1
          fi
          cat release/IMAGE_SHA256SUMS >>release/SHA256SUMS
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          printenv SIGNING_KEY >"$key"
          sh scripts/sign-release release repository "$key"
      - working-directory: release
        env:
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --prerelease="$PRERELEASE" \
            --title "pgherd ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)." \
            pgherd* SHA256SUMS
