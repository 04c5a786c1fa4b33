# shellcheck shell=bash
# Checks the backup store and the root key, and adds the store to a running fleet. Source common.sh, and call read_hosts, first.
#
#   REEVE_STORE_URL          the store; without it, none is added
#   REEVE_STORE_OPTIONS      bucket options of `reeve backup store add`, separated by spaces
#   REEVE_RECOVERY           above 0: recover the store's fleet into groups whose names end in -r and this number
#   REEVE_RECOVERY_OPTIONS   more options of `reeve recover`
# shellcheck disable=SC2154

root_key=/etc/reeve/key/root.key
store_files=/etc/reeve/store

# Fills the array `store_options` from the variable, and from the mounted files that exist.
store_options() {
    read -ra store_options <<<"${REEVE_STORE_OPTIONS:-}"
    [ ! -s "$store_files/ca.crt" ] || store_options+=(--ca-file "$store_files/ca.crt")
    [[ " ${store_options[*]} " != *" --instance-role "* ]] || return 0
    [ ! -s "$store_files/access.key" ] || store_options+=(--access-key-file "$store_files/access.key")
    [ ! -s "$store_files/secret.key" ] || store_options+=(--secret-key-file "$store_files/secret.key")
}

# Changes with the store's URL, its options, and the files that they name.
store_digest() {
    local word store_options
    store_options
    for word in "$REEVE_STORE_URL" "${store_options[@]}"; do
        echo "$word"
        [ ! -f "${word#--*=}" ] || cat "${word#--*=}"
    done | sha256sum
}

# Adds the store to a fleet that has none, and passes on changed options and keys. The store keeps its other settings.
add_store() {
    local stores target digest store_options
    [ -n "${REEVE_STORE_URL:-}" ] || return 0
    stores=$(attempt "the stores cannot be listed" reeve backup store ls --timeout 10s -o json) || return
    digest=$(store_digest)
    if jq -e '.stores == []' <<<"$stores" >/dev/null; then
        target=(--region "$REEVE_REGION")
    else
        [ "$digest" != "$(cat "$state/store-digest" 2>/dev/null)" ] || return 0
        # Adding a read-only store again would take it over, which is for a person to decide.
        mapfile -t target < <(jq -r --arg url "$REEVE_STORE_URL" 'def bare: sub("/+$"; "");
            first(.stores[] | select((.url | bare) == ($url | bare) and (.read_only | not) and .copy == null))
            | "--region", .region, "--name", .name' <<<"$stores")
        [ "${#target[@]}" != 0 ] || return 0
    fi
    store_options
    attempt "the store $REEVE_STORE_URL cannot be used" \
        reeve backup store add "$REEVE_STORE_URL" "${target[@]}" "${store_options[@]}" >/dev/null || return
    echo "$digest" >"$state/store-digest"
    log "the fleet uses the store $REEVE_STORE_URL with its current options and keys"
}

# Fails, with the cause and the remedy on standard error, unless a fleet can be created or recovered here. Changes nothing.
check_new_fleet() {
    [ -n "${REEVE_STORE_URL:-}" ] || print_error "a new fleet needs a backup store. Set store.url (REEVE_STORE_URL)." || return
    [ -s "$root_key" ] || print_error "the root key is missing. Create the Secret that rootKeySecret names, with the key root.key." \
        "A new fleet's key comes from \`openssl rand -hex 32\`; a recovery needs the lost fleet's key." || return
    if [ "${REEVE_RECOVERY:-0}" = 0 ]; then check_empty_store; else plan_recovery >/dev/null; fi
}

# read_store OPTIONS...: prints only errors. Returns 0 if the store is empty, and 4 if a fleet uses it.
read_store() {
    local store_options
    store_options
    { reeve cluster init --dry-run --dir "$(mktemp -u)" --name "$REEVE_CLUSTER" --regions "$REEVE_REGION" \
        "$@" --store "$REEVE_STORE_URL" "${store_options[@]}" >/dev/null; } 2>&1
}

# check_existing_fleet HAS_BACKUP: whether the fleet has backed up its registry in this store, `true` or `false`.
# It tries the keys instead of comparing them with those in use, so that new ones pass. Changes nothing.
check_existing_fleet() {
    local error errors code=0
    error=$(read_store) || code=$?
    if [ "$code" != 0 ] && [ "$code" != 4 ]; then
        echo "$error" >&2
        print_error "the store cannot be read. Check the values under \`store\`, and the keys in the Secret that store.secret names."
        return
    fi
    [ "$code$1" != 0true ] ||
        print_error "$REEVE_STORE_URL lacks this fleet's backups. Check the values under \`store\`, such as the endpoint." || return
    echo "The store can be read with its Secret. Not checked: whether it can be written."
    if [ ! -e "$root_key" ]; then
        echo "Not checked: the root key, because its Secret is missing."
    elif [ "$1" != true ]; then
        echo "Not checked: the root key, because no backup of the registry is known in this store."
    elif errors=$(mktemp) && [ -n "$(REEVE_RECOVERY_OPTIONS='' forecast_recovery 2>"$errors")" ]; then
        echo "The root key opens the registry's backup in the store."
    else
        cat "$errors" >&2
        print_error "the registry's backup cannot be opened with the key in the Secret that rootKeySecret names." \
            "Put the fleet's root key or recovery key there. If you have just replaced that key, wait about ten seconds for the registry's next backup."
    fi
}

check_empty_store() {
    local error next code=0
    error=$(read_store --root-key "$root_key") || code=$?
    case $code in
    0) ;;
    4)
        next=$(forecast_recovery 2>/dev/null | jq "$recovery_functions next_recovery")
        print_error "$REEVE_STORE_URL holds another fleet's backups. For a new fleet, choose an empty store.url." \
            "If that fleet is gone for good, recover it: put its root key in the Secret, and set recovery: ${next:-1}."
        ;;
    *)
        echo "$error" >&2
        print_error "the root key or the store cannot be used. Check the values under \`store\`, and both Secrets."
        ;;
    esac
}

# For the JSON of a dry run. `pairs` gives each old group its new one: KEY and KEY-rM go to KEY-rN. A group whose KEY is
# no longer wanted goes to the first new group that would stay empty, or else to the first.
# shellcheck disable=SC2016
recovery_functions='
    def key: sub("-r[0-9]+$"; "");
    def next_recovery: [0, (.old_groups[].name | capture("-r(?<n>[0-9]+)$").n | tonumber)] | max + 1;
    def pairs($new): [.old_groups[].name | key] as $keys | .old_groups[] | (.name | key) as $key
        | .to = first(($new[] | select(key == $key)), ($new[] | select(key | IN($keys[]) | not)), $new[0]);'

new_groups() { sets_of "${members[@]}" | jq -Rnc '[inputs]'; }

# run_recover ARGUMENTS...: `reeve recover` with the store, the key and the user's options.
run_recover() {
    local options store_options
    store_options
    read -ra options <<<"${REEVE_RECOVERY_OPTIONS:-}"
    reeve recover "$REEVE_STORE_URL" --key-file "$root_key" "${store_options[@]}" "${options[@]}" "$@"
}

# Prints the JSON of a dry run, or nothing if the store cannot be read. The command's exit status is of no use here,
# because one tenant that cannot be recovered fails it too, and must not hold back the others.
forecast_recovery() {
    local scratch
    scratch=$(mktemp -d -p "$state") || return
    TMPDIR=$scratch run_recover --dry-run -o json --dir "$scratch/machine" --host localhost \
        --into "$(new_groups | jq -r 'join(",")')" || true
    rm -rf "$scratch"
}

# Prints the JSON of a dry run if the store's fleet can be recovered with these values.
plan_recovery() {
    local plan errors error refusal major
    errors=$(mktemp) || return
    plan=$(forecast_recovery 2>"$errors")
    error=$(<"$errors")
    rm "$errors"
    if [ -z "$plan" ]; then
        echo "$error" >&2
        print_error "no fleet can be read from $REEVE_STORE_URL. Check the values under \`store\`, and that the root key is" \
            "the lost fleet's. For a new fleet, set recovery: 0." || return
    fi
    major=$(psql --version 2>/dev/null | grep -oE '[0-9]+' | head -1)
    refusal=$(jq -r --argjson new "$(new_groups)" --argjson sets "${REEVE_SETS:-null}" --arg major "$major" --arg error "$error" \
        "$recovery_functions"'
        first(
            (select(.cluster != env.REEVE_CLUSTER or .region != env.REEVE_REGION)
                | "the fleet in the store has other names. Set cluster: \(.cluster) and region: \(.region)."),
            (.answering[0] // empty
                | "the old fleet still answers at \(.). A recovery would take its store, so stop it for good first."),
            (next_recovery | select(. > (env.REEVE_RECOVERY | tonumber))
                | "recovery: \(env.REEVE_RECOVERY) has been used. If the fleet that it recovered is gone for good, set recovery: \(.)."),
            (select(.failed_checks) | "the recovery cannot begin. A used name needs a higher `recovery`, and flags go in recoveryOptions.\n\($error)"),
            ([.tenants[].from_group] as $with_tenants | pairs($new)
                | select(IN(.name; $with_tenants[]) and .postgres and (.postgres | tostring) != $major and $sets and ($sets[.to].ownImage | not))
                | "\(.name) ran PostgreSQL \(.postgres), and the image has \($major). Set groups.\(.to | key).image to an image with PostgreSQL \(.postgres).")
        )' <<<"$plan") || print_error "the forecast of the recovery cannot be read" || return
    [ -z "$refusal" ] || print_error "$refusal" || return
    echo "$plan"
}
