# `make bench`, every night and for a pull request with the label `benchmark`.
name: Benchmark
on:
  schedule:
    - cron: "23 3 * * *"
  workflow_dispatch:
  pull_request:
    types: [labeled, synchronize]
permissions:
  contents: read
env:
  CARGO_TARGET_DIR: /tmp/target

jobs:
  bench:
    if: github.event_name != 'pull_request' || contains(github.event.pull_request.labels.*.name, 'benchmark')
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: make bench
      - uses: actions/upload-artifact@v4
        with:
          name: benchmark
          path: |
            /tmp/target/bench/*.json
            /tmp/target/bench/*.md
            /tmp/target/bench/*.svg
