#!/usr/bin/env bash
# Runs a scenario of the folder `scenarios` on the cluster that `kubernetes.sh start DIR` has started.
#   scenario.sh DIR SCENARIO [STAGE]...   by default every stage, in order
# REEVE_BIN_DIR is the folder with the three programs; by default target/debug.
# The stages keep their files in DIR/logs/work, so a later run continues there. Exit 3: it cannot run here.
set -euo pipefail
shopt -s inherit_errexit
# The pods' user must be able to read the files that go into an image.
umask 022

[ $# -ge 2 ] || { sed -n 's/^#   /usage: /p' "$0" >&2 && exit 2; }
self=$(realpath "$0")
here=${self%/*}
KUBE_DIR=$(realpath "$1")
REEVE_BIN_DIR=$(realpath "${REEVE_BIN_DIR:-$here/../../target/debug}")
export KUBE_DIR REEVE_BIN_DIR
scenario=$2
shift 2
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$here/kubernetes/common.sh"
# shellcheck source=tests/deploy/scenarios/common.sh
source "$here/scenarios/common.sh"
stages=()
# shellcheck source=/dev/null
source "$here/scenarios/$scenario.sh"

mkdir -p "$logs/work/deploy"
cd "$logs/work"
ln -sfn "$repo/deploy/helm" deploy/helm

if [ "${1:-}" = --inside ]; then
    export PATH=$REEVE_BIN_DIR:$PATH REEVE_CONFIG=$PWD/config/config.toml
    set -o errtrace
    trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
    "stage_$2"
    exit
fi

[ $# != 0 ] || set -- "${stages[@]}"
for stage; do
    [[ " ${stages[*]} " = *" $stage "* ]] || fail "$scenario has no stage $stage, only: ${stages[*]}" 2
done
for stage; do
    echo "== $stage"
    began=$SECONDS
    if [ "$stage" = images ]; then
        # Building an image may need the network, which the cluster lacks.
        stage_images
    else
        "$here/kubernetes.sh" run "$KUBE_DIR" timeout --foreground 20m "$self" "$KUBE_DIR" "$scenario" --inside "$stage" </dev/null ||
            fail "the stage $stage failed with status $? after $((SECONDS - began)) s"
    fi
    echo "== $stage: $((SECONDS - began)) s"
done
