name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: nightly

env:
  PGHERD_TEST_UPGRADE: "yes"
  # Hosted runners have no cgroup v1.
  SKIP: kubelets

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "suites=$(make nightly-list | jq -Rc 'split(" ")')" >>"$GITHUB_OUTPUT"

  # One job per suite, because together they can exceed the six-hour limit of a hosted job.
  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-latest
    # The limit of a hosted job. Each part has its own deadline in tests/parts.py.
    timeout-minutes: 360
    # The container of ci.yml.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns=host --tmpfs /dev/shm:rw,exec,size=8g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # `cargo install --git` and the builds of earlier releases need the full history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Loop devices that the kernel adds later do not appear in a container's /dev.
      - run: for n in $(seq 0 63); do [ -e "/dev/loop$n" ] || mknod "/dev/loop$n" b 7 "$n"; done
      - if: matrix.suite == 'packages'
        run: rustup target add aarch64-unknown-linux-gnu
      - run: make test SUITE=nightly ONLY=${{ matrix.suite }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.suite }}
          path: |
            target/nightly
            target/test-logs
            target/walk
          retention-days: 14

  report:
    needs: suite
    if: ${{ !cancelled() }}
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target
          merge-multiple: true
      # Naming the shell enables pipefail.
      - shell: bash
        run: make nightly-report | tee -a "$GITHUB_STEP_SUMMARY"
