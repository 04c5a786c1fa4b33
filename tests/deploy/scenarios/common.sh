# shellcheck shell=bash disable=SC2154,SC2016,SC2034
# What the scenarios share. Each defines `stages`, a function stage_NAME for each, and `sql STATEMENT` for the tenant cho-ray.

guide=guides/kubernetes.md
reference=reference/kubernetes.md
image=localhost/reeve

# block PAGE HEADING LANGUAGE [N]: prints the manual's Nth code block of that language under that heading.
block() {
    awk -v heading="$2" -v language="$3" -v wanted="${4:-1}" '
        /^```/ { is_code = !is_code; is_wanted = is_code && is_section && $0 == "```" language && ++seen == wanted; next }
        !is_code && /^#/ { sub(/^#+ /, ""); is_section = $0 == heading }
        is_wanted { print; found = 1 }
        END { exit !found }' "$repo/docs/$1" || fail "$1 has no $3 block ${4:-1} under \"$2\""
}

# play PAGE HEADING [N]: runs a `sh` block. The test's store has a private CA.
play() {
    local code
    code=$(block "$1" "$2" sh "${3:-1}") || return
    code=${code/--from-file=secret.key/--from-file=secret.key --from-file=ca.crt}
    echo "\$ $code"
    eval "$code"
}

# The manual's Helm commands also get the test's values, from test.json.
helm() {
    if [[ " $* " = *" upgrade "* ]]; then command helm "$@" --values test.json --timeout 10m; else command helm "$@"; fi
}

# set_values FILTER: changes test.json with jq.
set_values() { jq "$1" test.json >test.new && mv test.new test.json; }

# create_values TAG. Each node has only this machine's cores, and other programs may fill its disk.
create_values() {
    jq -n --arg repository "$image" --arg tag "$1" '{requests: {cpu: "100m"}} as $small | {
        image: {$repository, $tag},
        store: {url: "s3://\(env.S3_BUCKET)/reeve", endpoint: env.S3_ENDPOINT},
        admin: {resources: {requests: {cpu: "200m"}}},
        registry: {resources: $small},
        database: {resources: $small, env: [{name: "REEVE_AGENT_HEALTH__MIN_FREE_DISK", value: "1MB"}]}
    }' >test.json
    cp "$S3_CA_FILE" ca.crt
    cp "$S3_ACCESS_KEY_FILE" access.key
    cp "$S3_SECRET_KEY_FILE" secret.key
}

load_image() { "$here/kubernetes.sh" image "$KUBE_DIR" "$@"; }

# add_migration FOLDER NAME SQL, in Prisma's layout.
add_migration() {
    mkdir -p "$1/$2"
    echo 'provider = "postgresql"' >"$1/migration_lock.toml"
    echo "$3" >"$1/$2/migration.sql"
}
add_ledger() { add_migration "$1" 20260101000000_ledger 'CREATE TABLE ledger (id bigint PRIMARY KEY);'; }

# within SECONDS COMMAND...: repeats the command, in which errexit is off, until it succeeds.
within() {
    local deadline=$((SECONDS + $1)) output
    until output=$("${@:2}" 2>&1); do
        [ "$SECONDS" -lt "$deadline" ] || fail "after $1 s, still not: ${*:2}"$'\n'"$output"
        sleep 2
    done
}

# expect WHAT WANTED FOUND
expect() { [ "$2" = "$3" ] || fail "$1: expected \"$2\", but found \"$3\""; }

# holds [OPTIONS] FILTER: checks the JSON on standard input, and prints it if the filter is false.
holds() {
    local json
    json=$(cat)
    [ -n "$json" ] && jq -e "$@" <<<"$json" >/dev/null && return
    echo "not true: ${!#}"$'\n'"$json" >&2
    return 1
}

k() { kubectl -n reeve "$@"; }
admin() { k exec reeve-admin-0 -- reeve "$@"; }
cluster_id() { admin cluster status -o json | jq -er .cluster_id; }
primary_of() { admin group get "$1" -o json | jq -er .primary; }
has_other_primary() { admin group get "$1" -o json | holds --arg old "$2" '.primary | IN($old, "", null) | not'; }
pods_of() { k get pods --selector "app.kubernetes.io/name=$1" -o json; }

# is_current SET: each of its pods is ready, and has the set's newest template.
is_current() {
    local set
    set=$(k get statefulset "$1" -o json) &&
        holds '.status.observedGeneration == .metadata.generation and .status.readyReplicas == .spec.replicas' <<<"$set" &&
        pods_of "$1" | jq '[.items[].metadata | {name, deletionTimestamp, revision: .labels["controller-revision-hash"]}]' |
        holds --argjson set "$set" 'length == $set.spec.replicas
            and all(.revision == $set.status.updateRevision and .deletionTimestamp == null)'
}

# is_healthy GROUP: the registry has three healthy nodes, and the group has two standbys and can fail over.
is_healthy() {
    is_current reeve-admin && is_current reeve-registry && is_current "$1" &&
        admin cluster status -o json | holds '.quorum.healthy == 3 and (.nodes | length) == 3' &&
        admin group get "$1" -o json |
        holds '.replication | .can_fail_over and (.members | map(select(.streaming and .in_quorum)) | length) == 2'
}

# Inserts rows until stop_writer, and records each acknowledged one with the time in milliseconds. The writer chooses the
# ids, because a sequence could give a lost row's id to a later row.
start_writer() {
    local id
    touch acknowledged writing
    while [ -e writing ]; do
        id=$(date +%s%N)
        if sql "INSERT INTO ledger (id) VALUES ($id)"; then echo "$id $(date +%s%3N)" >>acknowledged; else date; fi
        sleep 0.5
    done &>>writer.log &
}
stop_writer() { rm -f writing; }

acknowledged() { wc -l <acknowledged; }
has_written_more_than() { [ "$(acknowledged)" -gt "$1" ] || { tail -n 5 writer.log && false; }; }

# Waits until the writer succeeds again, and then checks that the tenant has every acknowledged row.
check_rows() {
    within 120 has_written_more_than $(($(acknowledged) + 1))
    cut -d ' ' -f 1 acknowledged | sort >rows.wanted
    sql 'SELECT id FROM ledger' | sort >rows.found
    expect "lost rows" "" "$(comm -23 rows.wanted rows.found)"
    echo "all $(wc -l <rows.wanted) acknowledged rows are there"
}

# longest_pause N: the most milliseconds between two acknowledged rows, from the Nth on.
longest_pause() { awk -v from="$1" 'NR > from && $2 - last > most { most = $2 - last } { last = $2 } END { print most + 0 }' acknowledged; }
