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
      image: rust:1.100-bookworm
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: make bench
      - uses: actions/upload-artifact@v7
        with:
          name: benchmark
          path: |
            /tmp/target/bench/*.json
            /tmp/target/bench/*.md
            /tmp/target/bench/*.svg

  # A job of its own, so that the secret is not on a machine that ran the code under test.
  post:
    needs: bench
    if: ${{ !cancelled() && github.event_name != 'pull_request' }}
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
          name: benchmark
          path: results
      - name: Post benchmark results
        # The Regressions workflow compares with the last successful run, so a chat outage must not fail this one.
        continue-on-error: true
        env:
          CHAT_WEBHOOK_URL: ${{ secrets.CHAT_WEBHOOK_URL }}
          STATUS: ${{ needs.bench.result }}
        run: scripts/testing/post_results.py benchmark results/summary.json --status "$STATUS" --run-url "$RUN_URL"
