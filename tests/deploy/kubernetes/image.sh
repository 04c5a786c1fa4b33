#!/usr/bin/env bash
# Builds Reeve's image without a container registry, and loads it into the nodes.
#   image.sh PROGRAMS TAG [SOURCE]
# The programs replace the Dockerfile's Rust stage, and debootstrap makes its base. The layers are kept with those of
# engine.sh, so only the changed ones are built, and a node receives only those that it lacks.
set -euo pipefail
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/common.sh"

programs=$1 image=localhost/reeve:$2 source=${3:-$repo}
cache=$HOME/.cache/reeve/containers
oci=$cache/oci
work=$state/image
base=debian:bookworm-slim
bud=(buildah bud --isolation chroot --pull-never --layers)

build_base() {
    ! buildah inspect --type image "$base" &>/dev/null || return 0
    echo "kubernetes: making the base image; this takes several minutes, once"
    rm -rf --one-file-system "$work/base"
    unshare --mount debootstrap --variant=minbase bookworm "$work/base"
    rm "$work"/base/var/cache/apt/archives/*.deb
    printf 'FROM scratch\nCOPY . /\n' | "${bud[@]}" --file - --tag "$base" "$work/base"
    rm -rf --one-file-system "$work/base"
}

strip_programs() {
    local program identity
    for program in reeve reeve-registry reeve-agent; do
        identity=$(stat --dereference --format '%d %i %s %y' "$programs/$program")
        [ "$identity" != "$(cat "$work/$program.source" 2>/dev/null)" ] || continue
        strip --preserve-dates -o "$work/build/out/$program" "$programs/$program"
        echo "$identity" >"$work/$program.source"
    done
}

# Writes the image to a folder in OCI's layout, which keeps the layers of earlier builds.
build() {
    local container
    "${bud[@]}" --build-context "build=$work/build" --build-arg REEVE_COMMIT= \
        --file "$source/deploy/container/Dockerfile" --tag "$image" "$source"
    container=$(buildah from --pull-never "$image")
    # Programs with coverage counters would write them to the working folder.
    buildah config --env LLVM_PROFILE_FILE=/dev/null "$container"
    rm -f "$oci/index.json"
    # `buildah push` would compress every layer again, which takes minutes.
    buildah commit --quiet --rm --disable-compression "$container" "oci:$oci:$image"
    mv "$oci/index.json" "$work"
}

# Prints the files in that folder that the image consists of, except its index.
image_files() (
    cd "$oci"
    manifest=$(jq -r '"blobs/" + .manifests[0].digest | sub(":"; "/")' "$work/index.json")
    printf '%s\n' oci-layout "$manifest"
    jq -r '.config, .layers[] | "blobs/" + .digest | sub(":"; "/")' "$manifest"
)

prune_cache() (
    buildah rmi --prune >/dev/null
    cd "$oci"
    image_files | xargs touch
    find blobs -type f -mmin +60 -delete
)

load() {
    node_ctr "$1" content ls --quiet | tr : / | sed 's|^|blobs/|' >"$work/node-$1.blobs"
    image_files | grep -vxFf "$work/node-$1.blobs" | tar -c -C "$work" index.json -C "$oci" -T - |
        node_ctr "$1" images import -
    # An image that has lost its tag keeps a name of the form sha256:ID, and with it its layers.
    node_ctr "$1" images ls | awk '$1 ~ /^sha256:/ { id[$3] = $1; next } { tagged[$3] }
        END { for (digest in id) if (!(digest in tagged)) print id[digest] }' |
        while read -r name; do node_ctr "$1" images rm "$name"; done
}

mkdir -p "$cache" "$work/build/out"
exec 8>"$work/lock" 9>"$cache/lock"
flock 8
flock 9
export CONTAINERS_STORAGE_CONF=$work/storage.conf
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$cache/storage" "$work/run" >"$CONTAINERS_STORAGE_CONF"
exec >&2
# An interrupted build leaves its container.
buildah rm --all
strip_programs
build_base
build
prune_cache
flock --unlock 9
loads=()
for n in "${nodes[@]}"; do
    load "$n" &
    loads+=($!)
done
for pid in "${loads[@]}"; do wait "$pid"; done
