# shellcheck shell=bash disable=SC2154,SC2016,SC2034
# Follows docs/reference/kubernetes.md with a fleet that release 0.4's image and overlay have made: the upgrade to this
# checkout's base, the change to Helm, and lost volumes.

stages=(images install upgrade helm volumes admin)
overlay=deploy/kubernetes/overlays/hospital

stage_images() {
    local programs commit
    programs=$("$repo/scripts/release/last-release.sh")
    commit=$(sed -n 's/^commit=//p' "$repo/scripts/release/last-release.sh")
    git -C "$repo" cat-file -e "$commit^{commit}" || unavailable "this checkout lacks commit $commit; run: git fetch --unshallow"
    mkdir -p last-release
    git -C "$repo" archive "$commit" deploy | tar -xC last-release
    load_image "$programs" previous "$PWD/last-release"
    load_image "$REEVE_BIN_DIR" current
}

sql() { k exec reeve-admin-0 -- timeout 20 reeve psql cho-ray -- -XAtq -c "$1"; }
admin_has_logged() { k logs reeve-admin-0 >admin.log && tail -n 5 admin.log && grep -qF -- "$1" admin.log; }

# Release 0.4 waits for the kubelet to refresh each invitation, which a changed pod makes it do at once.
has_joined() { k annotate pods --all --overwrite "test/refreshed=$SECONDS" && is_healthy reeve-db; }

stage_install() {
    cp -r last-release/deploy/kubernetes deploy
    play "$reference" Kustomize
    sed -i -e "s|registry.example/reeve|$image|" -e 's/newTag: .*/newTag: previous/' "$overlay/kustomization.yaml"
    sed -i -E -e 's/cpu: "[0-9]+"/cpu: 100m/' -e 's/16Gi/2Gi/' \
        -e 's/REEVE_AGENT_LOGS__FORMAT, value: json/REEVE_AGENT_HEALTH__MIN_FREE_DISK, value: 1MB/' "$overlay/settings.yaml"
    play "$reference" Kustomize 2
    within 600 has_joined
    cluster_id >cluster-id

    add_ledger migrations
    tar -c migrations | k exec -i reeve-admin-0 -- tar -xC /tmp
    admin schema push ehr /tmp/migrations
    admin tenant create cho-ray --region vn --channel ehr
    admin cluster join-token --role service --name sql --out /tmp/sql.token
    admin cluster enroll --token-file /tmp/sql.token --name hospital-sql
    start_writer
    check_rows
}

stage_upgrade() {
    rm -r deploy/kubernetes/base
    cp -r "$repo/deploy/kubernetes/base" deploy/kubernetes
    sed -i 's/newTag: .*/newTag: current/' "$overlay/kustomization.yaml"
    play "$reference" Kustomize 2
    within 600 admin_has_logged "reeve group switchover reeve-db --discard-unlogged-rows"
    play "$reference" "Upgrade from 0.4"
    within 300 admin_has_logged "the fleet is ready"
    within 180 is_healthy reeve-db
    admin cluster status -o json | holds '.cluster_version >= 13'
    admin group get reeve-db -o json | holds '.replication.lease_ms == 15000'
    check_rows
}

stage_helm() {
    create_values current
    set_values '.allow = ["10.0.0.0/8"]'
    k get secret reeve-registry-invitations -o 'jsonpath={.data.root\.key}' | base64 --decode >root.key
    k create secret generic reeve-root-key --from-file=root.key
    k create secret generic reeve-store --from-file={access.key,secret.key,ca.crt}
    block "$reference" "Change to Helm" yaml >values.yaml
    play "$reference" "Change to Helm"
    within 60 is_healthy reeve-db
    k get statefulsets -o json | jq '[.items[].metadata.labels["app.kubernetes.io/managed-by"]]' | holds '. == ["Helm", "Helm", "Helm"]'
    admin backup base ls -o json | holds 'any(.archives[]; .base_backups != [])'
    expect "the cluster" "$(<cluster-id)" "$(cluster_id)"
    check_rows
}

lose_volume() {
    local POD=$1
    play "$reference" Losses
}
has_replaced_node_1() { admin cluster status -o json | holds '.nodes | all(.id != 1)' && is_healthy reeve-db; }

stage_volumes() {
    local primary
    # This pod created the cluster, and must not create another.
    lose_volume reeve-registry-0
    within 300 has_replaced_node_1
    primary=$(primary_of reeve-db)
    lose_volume "$primary"
    within 300 is_healthy reeve-db
    has_other_primary reeve-db "$primary"
    expect "the cluster" "$(<cluster-id)" "$(cluster_id)"
    check_rows
}

stage_admin() {
    stop_writer
    lose_volume reeve-admin-0
    within 120 admin_has_logged "no admin identity"
    play "$reference" "Recover the admin pod"
    within 120 is_healthy reeve-db
    expect "the cluster" "$(<cluster-id)" "$(cluster_id)"
}
