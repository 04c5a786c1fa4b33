# shellcheck shell=bash disable=SC2154,SC2016,SC2034
# Follows docs/guides/kubernetes.md, from the installation to the recovery, while an application writes.

stages=(images install laptop tenants application migration drain kill upgrade group volume restart refusals keys reinstall
    client delete recover rollback)

stage_images() {
    local previous=${REEVE_LAST_RELEASE_BIN_DIR:-$REEVE_BIN_DIR}
    # A release without this option is older than the chart. The scenario `kustomize` upgrades from that one.
    [[ $("$previous/reeve" cluster init --help) = *--root-key* ]] || previous=$REEVE_BIN_DIR
    echo "the previous image has the programs in $previous"
    load_image "$previous" previous
    load_image "$REEVE_BIN_DIR" current

    rm -rf portal
    mkdir -p portal/deploy/container
    printf 'FROM debian:bookworm-slim\nCOPY migrations /app/prisma/migrations\n' >portal/deploy/container/Dockerfile
    add_ledger portal/migrations
    load_image "$REEVE_BIN_DIR" portal-1 "$PWD/portal"
    add_migration portal/migrations 20260102000000_note 'ALTER TABLE ledger ADD COLUMN note text;'
    load_image "$REEVE_BIN_DIR" portal-2 "$PWD/portal"
}

deploy() { play "$guide" Install 4; }
create_namespace() { play "$guide" Install 3; }

create_fleet_secret() {
    local SLACK_URL=http://chat.prod.svc:8080/cgi-bin/slack
    play "$guide" "Add tenants and alerts"
}

# refused TEXT: the Helm command must fail, and print this.
refused() {
    ! deploy &>refusal || fail "it was not refused: $1"
    cat refusal
    grep -qF -- "$1" refusal || fail "the refusal does not say: $1"
}

# The writer runs beside the cluster, where no drain stops it. It reads the application's Secret only once.
sql() (
    set -a
    # shellcheck source=/dev/null
    source ./pool.env
    PGHOST+=.cluster.local PGCONNECT_TIMEOUT=5 timeout 20 psql -XAtq -c "$1" "${2:-cho-ray}"
)

# run_pod NAME SCRIPT: runs a pod in `prod`, and prints its log. Standard input is its spec, which ends in the container.
run_pod() {
    local phase
    {
        printf '%s\n' 'apiVersion: v1' 'kind: Pod' "metadata: {name: $1}" 'spec:' '  restartPolicy: Never'
        sed 's/^/  /'
        printf '      %s\n' "image: $image:current" "command: $(jq -cn --arg script "$2" '["bash", "-ec", $script]')"
    } | kubectl -n prod replace --force --filename - >&2
    within 120 has_ended "$1"
    phase=$(kubectl -n prod get pod "$1" -o 'jsonpath={.status.phase}')
    [ "$phase" = Succeeded ] || fail "the pod $1 has failed: $(kubectl -n prod logs "$1")"
    kubectl -n prod logs "$1"
    kubectl -n prod delete pod "$1" >&2
}
has_ended() { kubectl -n prod get pod "$1" -o json | holds '.status.phase | IN("Succeeded", "Failed")'; }

forward_ports() {
    play "$guide" "Connect from your machine" &>port-forward.log
    forwarder=$!
    trap 'kill "$forwarder" 2>/dev/null || true' EXIT
    within 30 grep -q 'Forwarding from .*:7402' port-forward.log
}

add_tenants() { printf '  - {slug: %s, region_policy: {home: vn}, schema: {channel: ehr}}\n' "$@" >>fleet.yaml; }
check_tenants() { admin tenant ls -o json | holds --argjson count "$1" '.tenants | length == $count and all(.state == "active")'; }
promotions() { admin group history reeve-db -o json | jq -c '[.promotions[].cause]'; }
node_of() { k get pod "$1" -o 'jsonpath={.spec.nodeName}'; }
newest_pod() { pods_of "$1" | jq -r '.items | max_by(.metadata.creationTimestamp).metadata.name'; }
uids_of() { pods_of "$1" | jq -c '[.items[].metadata.uid]'; }
has_no_pods() { k get pods -o json | jq '[.items[] | select(.status.phase == "Running").metadata.name]' | holds '. == []'; }

# expect_one_switchover PROMOTIONS: compares the group's history with an earlier one.
expect_one_switchover() { expect "changes of primary" "$(jq -c '["switchover"] + .' <<<"$1")" "$(promotions)"; }

check_audit_log() {
    local alerts
    alerts=$(admin alert ls --all -o json) || [ $? = 10 ]
    holds '.alerts | all(.kind != "AuditLogGap")' <<<"$alerts" || fail "$(admin audit search --action audit.gap)"
}

stage_install() {
    local began
    create_values previous
    play "$guide" Install 2
    create_namespace
    block "$guide" Install yaml >values.yaml
    began=$SECONDS
    deploy
    [ $((SECONDS - began)) -le 180 ] || fail "the installation took $((SECONDS - began)) s, which is over three minutes"
    within 60 is_healthy reeve-db
    admin group get reeve-db -o json | holds '.replication.lease_ms == 15000'
    admin group ls -o json | holds '[.groups[0].zones[]] | sort == ["zone-1", "zone-2", "zone-3"]'
    admin backup base ls -o json | holds 'any(.archives[]; .base_backups != [])'
    cluster_id >cluster-id
}

stage_laptop() {
    forward_ports
    play "$guide" "Connect from your machine" 2
    curl --silent --show-error --insecure --location --output console.html https://localhost:7402/
    grep -qi '<html' console.html
}

stage_tenants() {
    # A stand-in for Slack, which accepts every message.
    local server='mkdir -p /tmp/cgi-bin && cd /tmp && printf "#!/bin/sh\ncat >/dev/null\necho Content-Type: text/plain\necho\necho ok\n" >cgi-bin/slack &&
        chmod +x cgi-bin/slack && exec httpd -f -p 8080'
    kubectl create namespace prod
    kubectl -n prod create deployment chat --image localhost/busybox:1 -- sh -c "$server"
    kubectl -n prod patch deployment chat --patch '{"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 1}}}}'
    kubectl -n prod expose deployment chat --port 8080

    block "$guide" "Add tenants and alerts" yaml >fleet.yaml
    add_tenants clinic-{2..20}
    create_fleet_secret
    block "$guide" "Add tenants and alerts" yaml 2 >>values.yaml
    # The stand-in has no TLS.
    set_values ".fleet = {image: \"$image:portal-1\", options: [\"--allow-plain-text\"]}"
    deploy
    check_tenants 20
    admin alert test
}

stage_application() {
    block "$guide" "Connect an application" yaml >>values.yaml
    deploy
    {
        printf 'containers:\n  - name: portal\n'
        block "$guide" "Connect an application" yaml 2 | sed 's/^/    /'
    } | run_pod portal "psql -Atc 'SELECT count(*) FROM ledger' cho-ray" >pod.log
    expect "rows that the application's pod reads" 0 "$(<pod.log)"
    kubectl -n prod get secret reeve-portal -o json | jq .data >pool.json
    jq -r 'to_entries[] | select(.key | startswith("PG")) | "\(.key)=\(.value | @base64d | @sh)"' pool.json >pool.env
    start_writer
    check_rows
}

stage_migration() {
    local tenant before
    before=$(uids_of reeve-db)
    set_values ".fleet.image = \"$image:portal-2\""
    deploy
    for tenant in cho-ray clinic-{2..20}; do sql 'SELECT count(note) FROM ledger' "$tenant" >/dev/null; done
    expect "the database pods" "$before" "$(uids_of reeve-db)"
    expect "changes of primary so far" '[]' "$(promotions)"
    check_rows
}

stage_drain() {
    local primary NODE from pause
    primary=$(primary_of reeve-db)
    NODE=$(node_of "$primary")
    from=$(acknowledged)
    play "$guide" "Make a change"
    within 180 is_healthy reeve-db
    has_other_primary reeve-db "$primary"
    check_rows
    pause=$(longest_pause "$from")
    echo "writes paused for $pause ms"
    [ "$pause" -lt 15000 ] || fail "the drain stopped writes for as long as the lease"
}

stage_kill() {
    local primary node container from
    primary=$(primary_of reeve-db)
    node=$(node_of "$primary")
    container=$(k get pod "$primary" -o 'jsonpath={.status.containerStatuses[0].containerID}')
    from=$(acknowledged)
    # Deleting the pod alone would let it hand over. The cordon keeps it from returning within its lease.
    kubectl cordon "$node"
    node_ctr "${node#node-}" tasks kill --signal KILL "${container#containerd://}"
    k delete pod "$primary" --grace-period 1
    within 120 has_written_more_than $(($(acknowledged) + 1))
    kubectl uncordon "$node"
    within 180 is_healthy reeve-db
    has_other_primary reeve-db "$primary"
    check_rows
    echo "writes paused for $(longest_pause "$from") ms"
}

stage_upgrade() {
    local before primary leader
    before=$(promotions)
    primary=$(primary_of reeve-db)
    leader=$(admin cluster status -o json | jq -er '.leader_id as $id | .nodes[] | select(.id == $id).api_address | split(".")[0]')
    set_values '.image.tag = "current"'
    deploy
    k get pods -o json | jq '[.items[] | select(.metadata.ownerReferences[0].kind == "StatefulSet").spec.containers[0].image]' |
        holds --arg image "$image:current" 'length == 7 and all(. == $image)'
    expect "the last node to be replaced" "$leader" "$(newest_pod reeve-registry)"
    expect "the last member to be replaced" "$primary" "$(newest_pod reeve-db)"
    within 60 is_healthy reeve-db
    expect_one_switchover "$before"
    check_rows
}

stage_group() {
    set_values '.groups["reeve-db-b"] = {members: 1}'
    add_tenants clinic-21
    deploy
    expect "the new group's primary" reeve-db-b-0 "$(primary_of reeve-db-b)"
    check_tenants 21
}

# The same upgrade gives the second group a standby.
stage_volume() {
    local before
    before=$(uids_of reeve-db)
    set_values '.groups["reeve-db"].volume.size = "30Gi" | .groups["reeve-db-b"].members = 2'
    refused "Helm cannot enlarge the volumes of reeve-db"
    k logs job/reeve-check | grep -oE 'kubectl -n reeve (patch pvc|delete statefulset) .*' >enlarge.sh
    bash -ex enlarge.sh
    deploy
    k get pvc data-reeve-db-{0,1,2} -o json | holds '.items | all(.spec.resources.requests.storage == "30Gi")'
    expect "the database pods" "$before" "$(uids_of reeve-db)"
    admin group get reeve-db-b -o json | holds '.replication | .lease_ms == 15000 and any(.members[]; .streaming)'
    check_rows
}

stage_restart() {
    local before uids
    before=$(promotions)
    uids=$(uids_of reeve-db)
    play "$guide" Upgrade
    within 400 is_healthy reeve-db
    uids_of reeve-db | holds --argjson old "$uids" '. - $old == .'
    expect_one_switchover "$before"
    check_rows
}

stage_refusals() {
    local before
    before=$(k get statefulsets -o json | jq -c '[.items[].spec]')
    cp test.json accepted.json
    set_values '.groups["reeve-db"] = null | .registry.nodes = 1'
    refused "the values lack the group reeve-db, which still has databases"
    grep -qF '`registry.nodes` cannot be lowered' refusal
    cp accepted.json test.json

    cp fleet.yaml accepted.yaml
    echo '  - {slug: typo, region_polcy: {home: vn}}' >>fleet.yaml
    set_values '.groups["reeve-db-b"].members = 3'
    refused region_polcy
    mv accepted.yaml fleet.yaml
    mv accepted.json test.json
    expect "the StatefulSets" "$before" "$(k get statefulsets -o json | jq -c '[.items[].spec]')"
    # Helm would uninstall only the objects of the refused values.
    deploy
}

# set_key SECRET KEY FILE
set_key() { k patch secret "$1" --type merge --patch "$(jq -Rs --arg key "$2" '{data: {($key): @base64}}' "$3")"; }
check_has_logged() { k logs job/reeve-check >check.log && cat check.log && grep -qF -- "$1" check.log; }

stage_keys() {
    local before
    before=$(uids_of reeve-admin)
    openssl rand -hex 32 >wrong.key
    # Accepted values that differ would replace the admin pod.
    set_values '.lease = "16s"'
    set_key reeve-store secret.key wrong.key
    refused "the store cannot be read"
    set_key reeve-store secret.key secret.key
    set_key reeve-root-key root.key wrong.key
    refused "cannot be opened with the key"
    set_key reeve-root-key root.key root.key
    expect "the admin pod" "$before" "$(uids_of reeve-admin)"

    admin key rotate
    deploy
    check_has_logged "The root key opens"
    check_rows
}

stage_reinstall() {
    play "$reference" Uninstall
    within 180 has_no_pods
    deploy
    within 60 is_healthy reeve-db
    expect "the cluster" "$(<cluster-id)" "$(cluster_id)"
    check_rows
    check_audit_log
}

# `reeve pool` enrolls as the client packages do.
check_client() {
    local script='export HOME=/tmp REEVE_POOL_PASSWORD=$(openssl rand -hex 16)
        reeve pool &
        until PGPASSWORD=$REEVE_POOL_PASSWORD psql -h 127.0.0.1 -p 6432 -U app -Atc "SELECT '\''rows'\'', count(*) > 0 FROM ledger" cho-ray
        do kill -0 $!; sleep 1; done'
    block clients/identity.md "Use a Kubernetes service account" yaml 2 | sed 's/portal/worker/' | run_pod worker "$script" >pod.log
    grep -qxF 'rows|t' pod.log
}

stage_client() {
    kubectl -n prod create serviceaccount worker
    set_values '.applications.worker = {namespace: "prod", serviceAccount: "worker"}'
    deploy
    check_client
}

stage_delete() {
    # An agent may report a gap only some time after its start.
    check_audit_log
    kubectl delete namespace reeve --wait=false
    k wait --for delete pods --all --timeout 2m
    # Kubernetes looks at the namespace again when it changes, or else after half of the pods' grace period.
    kubectl annotate namespace reeve emptied=yes || true
    kubectl wait --for delete namespace/reeve --timeout 2m
    create_namespace
    create_fleet_secret
    refused "set recovery: 1"
    k get statefulsets,persistentvolumeclaims -o json | holds '.items == []'
}

stage_recover() {
    block "$guide" "Recover a lost fleet" yaml >>values.yaml
    deploy
    within 60 is_healthy reeve-db-r1
    check_rows
    stop_writer
    check_tenants 21
    kubectl -n prod get secret reeve-portal -o json | jq .data | cmp - pool.json
    check_client
    forward_ports
    reeve key check root.key
}

stage_rollback() {
    local revision
    # Helm keeps a refused revision, and can roll back to it.
    set_values '.recovery = 2'
    refused "holds a fleet with"
    revision=$(helm -n reeve history reeve -o json | jq -e 'last.revision')
    set_values 'del(.recovery)'
    ! helm -n reeve rollback reeve "$revision" || fail "the rollback was not refused"
    k logs job/reeve-check-rollback >check.log
    grep -F "$(block "$reference" "Roll back" sh)" check.log
    play "$reference" "Roll back"
    deploy
    helm -n reeve rollback reeve "$(helm -n reeve history reeve -o json | jq -e 'last.revision')"
    helm -n reeve history reeve -o json | holds 'last.status == "deployed"'
}
