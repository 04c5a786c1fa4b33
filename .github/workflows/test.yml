# The lints, and `make test` with the coverage gate.
name: Test
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
env:
  CARGO_TARGET_DIR: /tmp/target

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # Tests mount small disks and create namespaces, and listen on ::1. /tmp is a volume, because overlayfs cannot write to an overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /tmp --sysctl net.ipv6.conf.all.disable_ipv6=0
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/run
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: junit
          path: /tmp/target/junit
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: coverage
          path: /tmp/target/profiles/summary.json
