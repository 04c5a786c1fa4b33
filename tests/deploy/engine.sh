#!/usr/bin/env bash
# Provides a container engine that has Reeve's image, for as long as standard input stays open.
#   engine.sh DIR PROGRAMS
# PROGRAMS is a folder with the three programs, which replace the Dockerfile's Rust stage. When the engine is ready, this
# prints its name, and DIR/compose is `docker compose` for a project of its own. At the end it removes that project.
#
# It uses Docker if that works. Otherwise it runs podman in private namespaces, without a container registry: debootstrap
# makes the base image, and SeaweedFS and Prometheus get stand-in images. These are kept in ~/.cache/reeve/containers.
# Exit 3: there is no engine here.
set -euo pipefail
export PATH=$PATH:/usr/sbin:/sbin
umask 022

dir=${1:?usage: engine.sh DIR PROGRAMS} programs=${2:?usage: engine.sh DIR PROGRAMS}
repo=$(cd "$(dirname "$0")/../.." && pwd)
cache=$HOME/.cache/reeve/containers
work=$dir/engine
base=debian:bookworm-slim
export REEVE_IMAGE=reeve-test

unavailable() {
    echo "$1" >&2
    exit 3
}

# Arguments are further variables, as NAME=value.
write_compose() {
    {
        printf '#!/usr/bin/env bash\nexec'
        printf ' %q' env "REEVE_IMAGE=$REEVE_IMAGE" "$@" "$compose" --project-name "reeve-test-$$" --progress quiet \
            --file "$repo/deploy/compose/compose.yaml" --file "$repo/tests/deploy/compose.test.yaml"
        echo ' "$@"'
    } >"$dir/compose"
    chmod +x "$dir/compose"
}

# Arguments are the engine's build command.
build_reeve() {
    mkdir -p "$work/build/out"
    for program in reeve reeve-registry reeve-agent; do strip -o "$work/build/out/$program" "$programs/$program"; done
    "$@" --build-context "build=$work/build" --file "$repo/deploy/container/Dockerfile" --tag "$REEVE_IMAGE" "$repo" >&2
}

# Arguments are the engine's command.
check_programs() {
    local output
    output=$("$@" run --rm --network none --env LLVM_PROFILE_FILE=/dev/null "$REEVE_IMAGE" reeve --version 2>&1) && return
    echo "$output" >&2
    [[ $output != *GLIBC_* ]] || unavailable "the programs need a newer C library than the image has"
    return 1
}

with_docker() {
    REEVE_IMAGE=reeve-test-$$
    write_compose
    trap '"$dir/compose" down --volumes --timeout 0 >&2 || true; docker rmi --no-prune "$REEVE_IMAGE" >&2 || true; rm -rf "$work"' EXIT
    build_reeve docker buildx build --load
    check_programs docker
    "$dir/compose" pull s3 prometheus >&2
    echo docker
    read -r || true
}

with_podman() {
    if [ "$(id -u)" != 0 ] || ! grep -qw overlay /proc/filesystems || ! unshare --net --pid --fork true; then
        unavailable "it needs Docker, or root, namespaces and overlayfs"
    fi
    for program in podman buildah runc debootstrap iptables /usr/lib/podman/{netavark,aardvark-dns}; do
        command -v "$program" >/dev/null || unavailable "it needs Docker or $program; run scripts/setup.sh test-all"
    done
    mkdir -p "$cache" "$work"
    exec 9>"$cache/lock"
    flock 9
    trap 'rm -rf "$work"; find /sys/fs/cgroup/{,*/}libpod_parent -depth -type d -delete 2>/dev/null || true' EXIT
    configure_podman
    write_compose "DOCKER_HOST=unix://$work/api.sock"
    # Every process and mount ends with its namespace. Only the build can reach the network, for Debian's packages.
    local isolated=(unshare --mount --pid --fork --kill-child --mount-proc "$0" "$dir" "$programs")
    ENGINE_STAGE=build "${isolated[@]}" </dev/null >&2
    ENGINE_STAGE=serve unshare --net "${isolated[@]}"
}

configure_podman() {
    # Only the images are kept. podman's own database names the folders of the previous run.
    rm -rf "$cache/storage/libpod"
    # Debian 12's netavark lets a bridge take the lowest MAC address of its ports. Whenever that changes, running
    # containers cannot reach the DNS server on the bridge until their ARP entry expires. So this fixes the address.
    mkdir "$work/helpers"
    cat >"$work/helpers/netavark" <<'END'
#!/bin/sh
/usr/lib/podman/netavark "$@" || exit
case " $* " in *" setup "*) ;; *) exit 0 ;; esac
for bridge in $(ip -brief link show type bridge | cut -d ' ' -f 1); do ip link set dev "$bridge" address 02:00:00:00:00:01; done
END
    chmod +x "$work/helpers/netavark"
    export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
    cat >"$CONTAINERS_CONF" <<END
[containers]
default_ulimits = []
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
helper_binaries_dir = ["$work/helpers", "/usr/lib/podman"]
exit_command_delay = 5
compat_api_enforce_docker_hub = false
tmp_dir = "$work/tmp"
volume_path = "$work/volumes"
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
END
    printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$cache/storage" "$work/run" >"$CONTAINERS_STORAGE_CONF"
}

build_images() {
    local bud=(buildah bud --isolation chroot --pull-never --layers) weed prometheus
    weed=$("$repo/scripts/tools/tool.sh" weed)
    prometheus=$("$repo/scripts/tools/prometheus.sh" prometheus)
    # An earlier run leaves its containers in the storage.
    podman ps --all --external --quiet | xargs --no-run-if-empty podman rm --force
    if ! podman image exists "$base"; then
        debootstrap --variant=minbase bookworm "$work/base"
        rm "$work"/base/var/cache/apt/archives/*.deb
        tar -C "$work/base" -c . | podman import - "$base"
    fi
    build_reeve "${bud[@]}"
    # The real SeaweedFS image is based on Alpine, whose wget is that of BusyBox.
    stand_in s3 "$weed" 'RUN apt-get update && apt-get install --yes busybox && ln -s busybox /usr/bin/wget'
    stand_in prometheus "$prometheus" ''
    podman image prune --force
}

# stand_in SERVICE PROGRAM INSTRUCTION
stand_in() {
    local image
    image=$("$dir/compose" config --format json | jq -er --arg service "$1" '.services[$service].image')
    ! podman image exists "$image" || return 0
    mkdir "$work/$1"
    cp "$2" "$work/$1"
    printf 'FROM %s\n%s\nCOPY %s /usr/bin/\n' "$base" "$3" "${2##*/}" | "${bud[@]}" --file - --tag "$image" "$work/$1"
}

serve_podman() {
    mount -t tmpfs tmpfs /run
    ip link set dev lo up
    check_programs podman
    podman system service --time 0 "unix://$work/api.sock" >&2 &
    until [ -S "$work/api.sock" ]; do kill -0 $! && sleep 0.1 || exit 1; done
    # Without systemd, podman runs no health checks.
    while sleep 1; do
        podman ps --quiet --filter health=starting | xargs -rn 1 podman healthcheck run || true
    done >/dev/null 2>&1 &
    echo podman
    read -r || true
}

case ${ENGINE_STAGE:-} in
build) build_images ;;
serve) serve_podman ;;
*)
    compose=$("$repo/scripts/tools/tool.sh" docker-compose)
    if { docker info && docker buildx version; } >/dev/null 2>&1; then with_docker; else with_podman; fi
    ;;
esac
