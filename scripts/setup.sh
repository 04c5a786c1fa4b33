#!/usr/bin/env bash
# Makes this machine ready to build and run Reeve: installs missing Debian packages if it may, names them if it may not.
#   scripts/setup.sh release  to build
#   scripts/setup.sh client   to build, and to run on a PostgreSQL server that exists
#   scripts/setup.sh demo     to build and run
#   scripts/setup.sh test     and to run nextest, measure coverage, trace system calls, set clocks, lose packets, run clients in
#                             Python and Node, and complete words in every shell
#   scripts/setup.sh test-all and to install Debian 13 in a folder, and run the container image on Kubernetes, and with podman
#                             unless Docker works
#   scripts/setup.sh ci       as for test: npm also brings what lints the proto files
#   scripts/setup.sh bench    to make a profile-guided build and measure it beside etcd (scripts/tools/etcd.sh fetches that one),
#                             and to profile where perf can be had
# Says nothing and changes nothing when all is there.
set -euo pipefail

purpose=${1:-demo}
needs_containers=''
[ "$purpose" != test-all ] || purpose=test needs_containers=yes
rust_min=1.100

fail() {
    printf 'setup: %s\n' "$@" >&2
    exit 1
}

# --- Rust -----------------------------------------------------------------------------------------
command -v cargo >/dev/null || fail "cargo is missing; install rustup (https://rustup.rs), then: rustup toolchain install stable"
rustc_says=$(rustc -vV) || fail "rustc does not run; try: rustup toolchain install stable"
rust=$(sed -n 's/^release: \([0-9]*\.[0-9]*\).*/\1/p' <<<"$rustc_says")
[ "$(printf '%s\n' "$rust_min" "$rust" | sort -V | head -n 1)" = "$rust_min" ] ||
    fail "rustc $rust is too old, $rust_min is needed; run: rustup update stable"
if [ "$purpose" = test ] || [ "$purpose" = ci ]; then
    cargo fmt --version >/dev/null 2>&1 || rustup --quiet component add rustfmt
    cargo clippy --version >/dev/null 2>&1 || rustup --quiet component add clippy
fi
# Debian has no LLVM that reads this compiler's profiles. Only coverage and the profile-guided build need one.
if [[ $purpose =~ ^(test|ci|bench)$ ]] && ! "$(dirname "$0")/tools/llvm.sh" profdata >/dev/null 2>&1; then
    rustup --quiet component add llvm-tools || echo "setup: rustup could not install llvm-tools; continuing without them"
fi

# Built from source, so it comes after the C compiler. The version is the one that .config/nextest.toml requires.
install_nextest() {
    [ "$purpose" = test ] || [ "$purpose" = ci ] || return 0
    local root version
    root=$(dirname "$0")/..
    cargo nextest show-config version --manifest-path "$root/Cargo.toml" >/dev/null 2>&1 && return
    version=$(sed -n 's/^nextest-version = "\(.*\)"/\1/p' "$root/.config/nextest.toml")
    echo "setup: building cargo-nextest $version; this takes several minutes, once"
    env -u CARGO_TARGET_DIR cargo install --locked --force --quiet cargo-nextest --version "$version" \
        --no-default-features --features default-no-update || fail "cargo could not install cargo-nextest $version"
}

# --- Debian packages ------------------------------------------------------------------------------
postgres_found() {
    local bin
    for bin in /usr/lib/postgresql/{18,17,16,15}/bin; do
        [ -x "$bin/initdb" ] && [ -x "$bin/postgres" ] && return
    done
    command -v initdb >/dev/null && command -v postgres >/dev/null
}

missing=()
# Used where it can be had, and left out where not.
wanted=()
command -v cc >/dev/null || missing+=(gcc libc6-dev)
if [ "$purpose" = bench ]; then
    command -v protoc >/dev/null || missing+=(protobuf-compiler)
    [ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
    command -v perf >/dev/null || wanted+=(linux-perf)
elif [ "$purpose" = client ]; then
    command -v psql >/dev/null || wanted+=(postgresql-client)
    [ -d /usr/share/zoneinfo/Asia ] || missing+=(tzdata)
elif [ "$purpose" != release ]; then
    postgres_found || missing+=(postgresql-15 postgresql-client-15)
    # PostgreSQL's own logging does without it. It is packaged for each major version.
    for bin in /usr/lib/postgresql/{18,17,16,15}/bin; do
        [ -x "$bin/postgres" ] || [[ $bin = */15/bin && " ${missing[*]} " = *" postgresql-15 "* ]] || continue
        [ -e "$bin/../lib/pgaudit.so" ] || wanted+=("postgresql-$(basename "${bin%/bin}")-pgaudit")
        break
    done
    command -v pgbackrest >/dev/null || missing+=(pgbackrest)
    [ -d /usr/share/zoneinfo/Asia ] || missing+=(tzdata)
fi
if [ "$purpose" = test ] || [ "$purpose" = ci ]; then
    command -v strace >/dev/null || missing+=(strace)
    command -v nft >/dev/null || [ -x /usr/sbin/nft ] || missing+=(nftables)
    command -v psql >/dev/null || missing+=(postgresql-client)
    command -v pgbouncer >/dev/null || [ -x /usr/sbin/pgbouncer ] || missing+=(pgbouncer)
    if [ -x /usr/lib/postgresql/15/bin/postgres ] || ! postgres_found; then
        [ -e /usr/share/postgresql/15/extension/postgis.control ] || wanted+=(postgresql-15-postgis-3)
        [ -e /usr/share/postgresql/15/extension/pg_partman.control ] || wanted+=(postgresql-15-partman)
    fi
    command -v javac >/dev/null || missing+=(default-jdk-headless)
    [ -e /usr/share/java/postgresql.jar ] || missing+=(libpostgresql-jdbc-java)
    command -v haproxy >/dev/null || [ -x /usr/sbin/haproxy ] || missing+=(haproxy)
    command -v nginx >/dev/null || [ -x /usr/sbin/nginx ] || missing+=(nginx)
    command -v nats-server >/dev/null || [ -x /usr/sbin/nats-server ] || missing+=(nats-server)
    command -v redis-server >/dev/null || missing+=(redis-server)
    command -v tinyproxy >/dev/null || missing+=(tinyproxy-bin)
    compgen -G "/usr/lib/*/faketime/libfaketimeMT.so.1" >/dev/null || missing+=(libfaketime)
    # Debian's python3 makes no environments without its second package.
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3 python3-venv)
    command -v node >/dev/null || missing+=(nodejs)
    command -v npm >/dev/null || missing+=(npm)
    command -v chromium >/dev/null || missing+=(chromium fonts-inter)
    command -v openssl >/dev/null || missing+=(openssl)
    command -v zsh >/dev/null || missing+=(zsh)
    command -v fish >/dev/null || missing+=(fish)
    command -v man >/dev/null && command -v groff >/dev/null || wanted+=(man-db groff-base)
    # The deployment tests run the containers' scripts and the systemd units.
    command -v curl >/dev/null || missing+=(curl)
    command -v jq >/dev/null || missing+=(jq)
    command -v ip >/dev/null || [ -x /usr/sbin/ip ] || missing+=(iproute2)
    command -v systemd-analyze >/dev/null || missing+=(systemd)
    command -v dpkg-shlibdeps >/dev/null || missing+=(dpkg-dev)
fi
if [ -n "$needs_containers" ]; then
    command -v strip >/dev/null || missing+=(binutils)
    for program in debootstrap buildah runc iptables; do
        [ "$(id -u)" -ne 0 ] || PATH=$PATH:/usr/sbin command -v "$program" >/dev/null || wanted+=("$program")
    done
    # The test uses podman only as root, and is skipped without these.
    if [ "$(id -u)" -eq 0 ] && ! { docker info && docker buildx version; } >/dev/null 2>&1; then
        command -v podman >/dev/null || wanted+=(podman)
        for program in netavark aardvark-dns; do
            [ -x "/usr/lib/podman/$program" ] || wanted+=("$program")
        done
    fi
fi
[ "$purpose" != ci ] || command -v shellcheck >/dev/null || wanted+=(shellcheck)
[ ${#missing[@]} -gt 0 ] || [ ${#wanted[@]} -gt 0 ] || { install_nextest; exit 0; }

by_hand="apt-get install --no-install-recommends ${missing[*]} ${wanted[*]}"
can_install() { command -v apt-get >/dev/null && { [ "$(id -u)" -eq 0 ] || sudo -n true 2>/dev/null; }; }
if [ ${#missing[@]} -eq 0 ] && ! can_install; then
    echo "setup: continuing without ${wanted[*]}"
    exit 0
fi
command -v apt-get >/dev/null || fail "missing, and this is not Debian: ${missing[*]}"
as_root=()
if [ "$(id -u)" -ne 0 ]; then
    sudo -n true 2>/dev/null || fail "missing Debian packages: ${missing[*]}" "install them as root: $by_hand" \
        "(to keep Debian from starting a PostgreSQL of its own, first set create_main_cluster = false in /etc/postgresql-common/createcluster.conf)"
    as_root=(sudo -n)
fi

install() {
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >"$log" 2>&1 ||
        { tail -n 20 "$log" >&2; fail "apt-get could not install: $*" "try: $by_hand"; }
}

# Debian makes and starts a cluster when a PostgreSQL server is installed, unless told not to.
# It is told for this one installation; its own setting is put back afterwards.
conf=/etc/postgresql-common/createcluster.conf
install_postgres() {
    install postgresql-common
    "${as_root[@]}" cp -p "$conf" "$conf.before-reeve"
    "${as_root[@]}" pg_conftool "$conf" set create_main_cluster off
    install "$@"
}
tidy() {
    rm -f "$log"
    if [ -e "$conf.before-reeve" ]; then "${as_root[@]}" mv "$conf.before-reeve" "$conf"; fi
}

log=$(mktemp)
trap tidy EXIT
echo "setup: installing" "${missing[@]}" "${wanted[@]}"
"${as_root[@]}" apt-get update -qq >"$log" 2>&1 || { tail -n 5 "$log" >&2; echo "setup: apt-get update failed; continuing with the cached package lists" >&2; }

others=()
servers=()
for package in "${missing[@]}"; do
    case $package in postgresql-*) servers+=("$package") ;; *) others+=("$package") ;; esac
done
[ ${#others[@]} -eq 0 ] || install "${others[@]}"
[ ${#servers[@]} -eq 0 ] || install_postgres "${servers[@]}"
for package in "${wanted[@]}"; do
    (install "$package" 2>/dev/null) || echo "setup: apt-get could not install $package; continuing without it"
done
install_nextest
