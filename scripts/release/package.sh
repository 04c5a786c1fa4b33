#!/usr/bin/env bash
# Builds four Debian packages, a tarball and the client packages, and prints their paths.
#   scripts/release/package.sh [--programs DIR] [--out DIR] [--revision REVISION]
# --programs takes ready-made programs instead of building them. The Debian revision is by default the commit's time and
# hash, so a later commit is an upgrade. MAINTAINER names the packages' maintainer.
set -euo pipefail
umask 022

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR
programs='' revision='' out=$CARGO_TARGET_DIR/packages
while [ $# -gt 0 ]; do
    case $1 in
    --programs) programs=$(realpath "${2:?$1 needs a folder}") ;;
    --out) out=$(realpath -m "${2:?$1 needs a folder}") ;;
    --revision) revision=${2:?$1 needs a value} ;;
    *) echo "package: unknown option $1; use --programs DIR, --out DIR or --revision REVISION" >&2 && exit 2 ;;
    esac
    shift 2
done
cd "$(dirname "$0")/../.."

# Checked before the long build. The packages' library dependencies come from it.
command -v dpkg-shlibdeps >/dev/null || { echo "package: dpkg-shlibdeps is missing; install dpkg-dev" >&2 && exit 1; }
cargo_deb=$(scripts/tools/tool.sh cargo-deb)

if [ -z "$programs" ]; then
    cargo build --release --locked -p reeve-cli -p reeve-agent -p reeve-registry
    programs=$CARGO_TARGET_DIR/release
fi
for program in reeve reeve-registry reeve-agent; do
    [ -x "$programs/$program" ] || { echo "package: $programs holds no $program" >&2 && exit 1; }
done
[ -n "$revision" ] || revision=$(TZ=UTC git log -1 --format=%cd.%h --date=format-local:%Y%m%d%H%M%S 2>/dev/null || echo 1)

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
built=$stage/release
mkdir -p "$built/completion" "$out"
for program in reeve reeve-registry reeve-agent; do
    strip --strip-debug -o "$built/$program" "$programs/$program"
done
version=$("$built/reeve" --version)
version=${version##* }
"$built/reeve" --quiet man "$built/man1"
"$built/reeve" completion bash >"$built/completion/reeve"
"$built/reeve" completion zsh >"$built/completion/_reeve"
"$built/reeve" completion fish >"$built/completion/reeve.fish"

deb() {
    CARGO_TARGET_DIR=$stage "$cargo_deb" --package "$@" --no-build --no-strip --fast --locked \
        --deb-version "$version-$revision" --maintainer "${MAINTAINER:-The Reeve authors}" --output "$out/"
}
for crate in reeve-cli reeve-registry reeve-agent; do deb "$crate"; done
deb reeve-agent --variant external

# The tarball has the same files, for /usr/local.
name=reeve-$version-$revision-linux-$(uname -m)
for package in reeve reeve-registry reeve-agent reeve-agent-external; do
    dpkg-deb --extract "$out/${package}_$version-${revision}_$(dpkg --print-architecture).deb" "$stage/root"
done
tree=$stage/$name
mv "$stage/root/usr" "$tree"
mv "$tree/share/zsh/vendor-completions" "$tree/share/zsh/site-functions"
sed -i 's,=/usr/bin/,=/usr/local/bin/,' "$tree"/lib/systemd/system/*.service
for unit in reeve-registry reeve-agent-external; do
    install -D -m 644 "deploy/systemd/$unit.sysusers" "$tree/lib/sysusers.d/$unit.conf"
done
tar --create --directory "$stage" --owner=0 --group=0 --sort=name "$name" | gzip --no-name >"$out/$name.tar.gz"
echo "$out/$name.tar.gz"

# A machine that builds only the servers' packages needs no Node.
not_built() {
    echo "package: $1" >&2
    [ "${CI:-}" != true ] || exit 1
}
status=0
scripts/clients/node.sh pack "$out" || status=$?
[ $status != 3 ] || not_built "the npm tarball was not built"
[ $status = 0 ] || [ $status = 3 ] || exit $status
if python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
    scripts/clients/python.sh wheel "$out"
else
    not_built "the wheel was not built; it needs Python 3.11 with python3-venv"
fi
