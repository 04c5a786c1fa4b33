# The long tests, installation from source, and mutation tests of the domain crate.
name: Nightly
on:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
env:
  CARGO_TARGET_DIR: /tmp/target

jobs:
  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the last release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: make test-all
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: test-all
          path: |
            /tmp/target/junit
            /tmp/target/profiles/summary.json

  install:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: make check-install
      - run: make package
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: /tmp/target/packages

  # A seventh of the crate each night.
  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container: rust:1.95-bookworm
    strategy:
      fail-fast: false
      matrix:
        part: [0, 1, 2, 3, 4, 5, 6, 7]
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - name: cargo mutants
        env:
          PART: ${{ matrix.part }}
        # Exit codes 2 and 3 mean that mutants survived or timed out. They are listed, and do not fail the job.
        run: |
          mutants=$(scripts/tool.sh cargo-mutants)
          status=0
          "$mutants" mutants --package reeve-domain --in-place --shard "$(($(date +%w) * 8 + PART))/56" || status=$?
          case $status in 0 | 2 | 3) ;; *) exit "$status" ;; esac
          sed 's/^/- /' mutants.out/missed.txt >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: mutants-${{ matrix.part }}
          path: mutants.out/*.txt
