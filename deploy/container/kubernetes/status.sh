# shellcheck shell=bash disable=SC2154,SC2016
# Reports the admin's work: to the Jobs that wait for it, and in the ConfigMap reeve-state to the chart's next check.
#
#   REEVE_REVISION   identifies the chart's values. Only a Job with the same revision gets an answer

# The pods of the Jobs that have not ended.
active_jobs='.pods[] | select(.metadata.labels["app.kubernetes.io/name"] == "reeve-apply"
    and .metadata.deletionTimestamp == null and (.status.phase | IN("Pending", "Running")))'

explain_pods() {
    local problems
    problems=$(query -r '[.sets[] | pod_names[]] as $names | .pods[] | select(.metadata.name | IN($names[]))
        | "\(.metadata.name): \(problems)"')
    [ -z "$problems" ] || waiting "$problems"
}

write_state() {
    local map old new code=0
    [ -s "$round/status.json" ] && [ -s "$round/groups.json" ] && [ -s "$round/stores.json" ] ||
        waiting "waiting for the registry" || return
    map=$(kube GET configmaps/reeve-state 2>"$round/error") || code=$?
    [ "$code" != 4 ] || return 0
    [ "$code" = 0 ] || waiting "$(<"$round/error")" || return
    old=$(jq -c '.data["state.json"] // "null" | try fromjson catch null' <<<"$map")
    [ -n "${release:-}" ] || release=$(reeve version -o json | jq -r .version)
    new=$(jq -c -L "$here/kubernetes" -f "$here/kubernetes/state.jq" --argjson old "$old" --arg region "$REEVE_REGION" \
        --arg release "$release" --argjson stores "$(<"$round/stores.json")" "$picture") ||
        failed "state.json was not made" || return
    [ "$new" = "$old" ] || jq -n --arg state "$new" '{data: {"state.json": $state}}' |
        kube PATCH configmaps/reeve-state >/dev/null 2>"$round/error" || waiting "$(<"$round/error")"
}

# Fills `jobs` with the pods that wait for an answer, and withdraws the answers of pods that have ended.
find_jobs() {
    local secret
    [ -n "${REEVE_REVISION:-}" ] || return 0
    secret=$(kube GET secrets/reeve-apply-invitations) || return
    secret=$(jq -c '.data // {} | with_entries(.value |= true)' <<<"$secret")
    mapfile -t jobs < <(query -r --argjson keys "$secret" "$active_jobs"'
        | .metadata | select(.annotations["reeve/revision"] == env.REEVE_REVISION and ($keys[.name] | not)).name')
    secret=$(query -c --argjson keys "$secret" "[$active_jobs"' | .metadata.name | ., "\(.).status"] as $kept
        | $keys | with_entries(select(.key | IN($kept[]) | not) | .value = null) | select(. != {}) | {data: .}')
    [ -z "$secret" ] || kube PATCH secrets/reeve-apply-invitations <<<"$secret" >/dev/null
}

# A Job's own pod is stuck if the image with the migrations cannot be pulled or run.
check_jobs() {
    local text
    text=$(query -r --arg jobs "${jobs[*]}" '.pods[] | select(.metadata.name | IN($jobs | split(" ")[]))
        | .status.containerStatuses[]? | select((.state.terminated.exitCode // 0) != 0)
        | "the container \(.name) of the Job failed: \(.state.terminated | .message // .reason)"')
    [ -z "$text" ] || failed "$text" || return
    text=$(query -r --arg jobs "${jobs[*]}" '.pods[] | select(.metadata.name | IN($jobs | split(" ")[])) | "\(.metadata.name): \(problems)"')
    [ -z "$text" ] || waiting "$text"
}

check_key() {
    if [ -e "$root_key" ]; then
        attempt "the root key in your Secret could not recover this fleet" reeve key check "$root_key" --timeout 10s >/dev/null
    else
        echo "the root key was not checked, because its Secret is missing" >>"$notes"
    fi
}

# A fleet can be recovered once the store has a backup of the registry, and a base backup of each group.
check_backups() {
    local archives missing
    archives=$(attempt "the base backups cannot be listed" reeve backup base ls --timeout 10s -o json) || return
    missing=$(query -r --slurpfile stores "$round/stores.json" --slurpfile archives <(echo "$archives") '
        def because(errors): [errors | select(. != "") | ": \(.)"][0] // "";
        $stores[0].stores as $stores
        | ($stores[] | .url as $url | .registry_backups | select(. and .newest_time == "")
            | "waiting for the first backup of the registry in \($url)\(because(.error))"),
          (.groups[.sets[].metadata.name] | select(. and (.fenced | not)) as $group
            | select(any($stores[]; .region == $group.region and .current and .pitr_days > 0 and (.read_only | not)))
            | [$archives[0].archives[] | select(.group == $group.name)] | select(all(.base_backups == []))
            | "waiting for the first base backup of \($group.name)\(because(.[] | .error, .creation.error))")') ||
        failed "the backups were not checked" || return
    [ -z "$missing" ] || waiting "$missing"
}

check_pools() {
    local unready
    unready=$(query -r --argjson applications "${REEVE_APPLICATIONS:-[]}" '
        ($applications[] | select((.serviceAccount // "") == "") | "reeve-pool-\(.name)") as $pool
        | [.pods[] | select(.metadata.labels["app.kubernetes.io/name"] == $pool and .metadata.deletionTimestamp == null
            and (.status.phase | IN("Pending", "Running")))]
        | select(. == [] or any(is_ready | not)) | ["waiting for \($pool) to be ready", (.[] | problems)] | join(": ")') ||
        failed "the pools were not checked" || return
    [ -z "$unready" ] || waiting "$unready"
}

# answer_jobs STATE MESSAGE. The token and the state are one write, so a Job that sees `done` has its token.
answer_jobs() {
    local job token outcome message
    for job in "${jobs[@]}"; do
        outcome=$1 message=$2 token=
        if [ "$outcome" = "done" ] && ! token=$(attempt "the Job has no token" \
            reeve cluster join-token --role admin --name reeve-apply --ttl 10m --timeout 10s); then
            outcome=working message=$(reason_texts)
        fi
        jq -Rs --arg job "$job" --arg state "$outcome" --rawfile message <(printf %s "$message") \
            '{data: ({"\($job).status": ({$state, $message} | tojson | @base64)} + if $state == "done" then {($job): @base64} else {} end)}' \
            <<<"$token" | kube PATCH secrets/reeve-apply-invitations >/dev/null || true
    done
}
