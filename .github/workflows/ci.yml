name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # The tests use Debian 12's PostgreSQL and etcd.
      image: rust:1.100-bookworm
      # An init process reaps the servers that tests kill; their data directories are in /dev/shm.
      # The system tests need privileges to create namespaces, mounts and cgroups.
      options: --init --privileged --cgroupns=host --tmpfs /dev/shm:rw,exec,size=8g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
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
      - run: bash .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: target/test-logs
          if-no-files-found: ignore
          retention-days: 14
