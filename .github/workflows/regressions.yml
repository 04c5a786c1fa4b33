# Comments on a pull request whose coverage or benchmark results are worse than those of the default branch.
# It may write, also for a fork, so it runs only the default branch's code and reads only numbers from the pull request.
name: Regressions
on:
  workflow_run:
    workflows: [Test, Benchmark]
    types: [completed]
permissions:
  actions: read
  contents: read
  pull-requests: write

jobs:
  comment:
    if: github.event.workflow_run.event == 'pull_request' && contains(fromJSON('["success", "failure"]'), github.event.workflow_run.conclusion)
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    env:
      GH_TOKEN: ${{ github.token }}
      KIND: ${{ github.event.workflow_run.name == 'Test' && 'coverage' || 'benchmark' }}
      RUN: ${{ github.event.workflow_run.id }}
      WORKFLOW: ${{ github.event.workflow_run.workflow_id }}
      BASE: ${{ github.event.repository.default_branch }}
      HEAD: ${{ github.event.workflow_run.head_repository.owner.login }}:${{ github.event.workflow_run.head_branch }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare and comment
        run: |
          event=push
          [ "$KIND" = coverage ] || event=schedule
          base=$(gh run list --workflow "$WORKFLOW" --branch "$BASE" --event "$event" --status success --limit 1 \
            --json databaseId --jq '.[].databaseId')
          if ! { [ -n "$base" ] && gh run download "$base" --name "$KIND" --dir "$RUNNER_TEMP/before" &&
            gh run download "$RUN" --name "$KIND" --dir "$RUNNER_TEMP/after"; }; then
            echo "One of the two runs has no $KIND results."
            exit 0
          fi
          scripts/testing/regressions.sh "$KIND" "$RUNNER_TEMP/before/summary.json" "$RUNNER_TEMP/after/summary.json" >comment.md
          [ -s comment.md ] || exit 0
          number=$(gh api --method GET "repos/$GITHUB_REPOSITORY/pulls" --raw-field "head=$HEAD" --jq '.[0].number // empty')
          [ -z "$number" ] || gh pr comment "$number" --body-file comment.md
