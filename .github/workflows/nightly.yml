# The long tests, installation from source, and mutation tests.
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
    # As in test.yml. One test also limits a node's memory, which needs the host's cgroups.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /tmp --sysctl net.ipv6.conf.all.disable_ipv6=0 --cgroupns host
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade test builds the last release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: make test-all COVERAGE=1
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: test-all
          path: |
            /tmp/target/junit
            /tmp/target/profiles/summary.json

  install:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-venv
      - run: make check-install
      - run: make package
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: /tmp/target/packages

  # A seventh of each target each night, in `parts` jobs.
  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /tmp
    strategy:
      fail-fast: false
      matrix:
        target: [domain]
        parts: [8]
        part: [0, 1, 2, 3, 4, 5, 6, 7]
        include:
          - { target: policy, parts: 2, part: 0 }
          - { target: policy, parts: 2, part: 1 }
          - { target: storage, parts: 1, part: 0 }
          - { target: types, parts: 1, part: 0 }
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      # The registry's tests need nextest.
      - if: matrix.target == 'policy'
        run: scripts/setup.sh test
      - name: cargo mutants
        env:
          MUTATE: ${{ matrix.target }}
          PARTS: ${{ matrix.parts }}
          PART: ${{ matrix.part }}
        run: |
          status=0
          scripts/testing/mutants.py "$MUTATE" "$(($(date +%w) * PARTS + PART))/$((7 * PARTS))" || status=$?
          [ ! -e mutants.out/report.md ] || cat mutants.out/report.md >>"$GITHUB_STEP_SUMMARY"
          exit "$status"
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: mutants-${{ matrix.target }}-${{ matrix.part }}
          path: |
            mutants.out/*.txt
            mutants.out/report.json
            mutants.out/diff
            mutants.out/log/baseline.log

  # A job of its own, so that the secret is not on a machine that ran the code under test.
  post:
    needs: [test-all, mutants]
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    env:
      RUN_URL: ${{ github.server_url }}/${{ github.repository }}/actions/runs/${{ github.run_id }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        continue-on-error: true
        with:
          name: test-all
          path: results/test-all
      - uses: actions/download-artifact@v8
        continue-on-error: true
        with:
          pattern: mutants-*
          path: results/mutants
      - name: Post coverage results
        env:
          CHAT_WEBHOOK_URL: ${{ secrets.CHAT_WEBHOOK_URL }}
          STATUS: ${{ needs.test-all.result }}
        run: scripts/testing/post_results.py coverage results/test-all/profiles/summary.json --status "$STATUS" --run-url "$RUN_URL"
      - name: Post mutants results
        if: ${{ !cancelled() }}
        env:
          CHAT_WEBHOOK_URL: ${{ secrets.CHAT_WEBHOOK_URL }}
          STATUS: ${{ needs.mutants.result }}
        run: scripts/testing/post_results.py mutants results/mutants --status "$STATUS" --run-url "$RUN_URL"
