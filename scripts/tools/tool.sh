#!/usr/bin/env bash
# Prints the path of a tool that packaging or the deployment tests need, and installs it in ~/.cache/reeve on first use.
#   scripts/tools/tool.sh cargo-deb|cargo-mutants                     built from crates.io
#   scripts/tools/tool.sh actionlint|docker-compose|kustomize|weed    from PATH, or else from conda-forge with micromamba
#   scripts/tools/tool.sh cargo-deny                                  the same, or else built from crates.io
#   scripts/tools/tool.sh vault|moto_server                           the same, for the tests of key providers
#   scripts/tools/tool.sh helm|kubectl                                the same, for Helm 4 and kubectl 1.34 or later
#   scripts/tools/tool.sh kube-*|kubelet|etcd|coredns                 the same, for the servers of a Kubernetes cluster
#   scripts/tools/tool.sh node                                        the same, for Node 26 or later; Debian 12 has 18
#   scripts/tools/tool.sh python3.13                                  the same, for Django 6; Debian 12 has Python 3.11
#   scripts/tools/tool.sh node-20|node-22|node-24                     older versions that @reeve/client supports, from conda-forge
#   scripts/tools/tool.sh helm-3                                      the older Helm that the chart supports, from conda-forge
#   scripts/tools/tool.sh azurite-blob                                Microsoft's emulator of Azure Blob Storage, from npm
#   scripts/tools/tool.sh aiosmtpd                                    a Python that has this SMTP server, from PyPI
#   scripts/tools/tool.sh prometheus-alertmanager                     unpacked from Debian's package
#   scripts/tools/tool.sh containerd|busybox|cni-plugins              the same; cni-plugins is a folder
# Exit 3: it is not available.
set -euo pipefail

tool=${1:?usage: tool.sh NAME}
cache=$HOME/.cache/reeve

unavailable() {
    echo "tool: $tool is missing or too old, and $1" >&2
    exit 3
}

from_crates() {
    local path=$cache/bin/$tool
    if ! grep -qs "^\"$tool $1 " "$cache/.crates.toml" || [ ! -x "$path" ]; then
        echo "tool: building $tool $1; this takes a few minutes, once" >&2
        env -u CARGO_TARGET_DIR cargo install --locked --force --quiet --root "$cache" --version "=$1" "$tool" >&2 ||
            unavailable "cargo could not build it"
    fi
    echo "$path"
}

is_at_least() { printf '%s\n' "$1" "$2" | sort --version-sort --check=quiet; }

is_new_enough() {
    case $tool in
    # pyenv puts a name on PATH also for a version that it refuses to run.
    python3.13) "$tool" --version >/dev/null ;;
    node) is_at_least v26 "$(node --version)" ;;
    helm) is_at_least v4 "$(helm version --short)" ;;
    kubectl) is_at_least v1.34 "$(kubectl version --client | sed -n 's/^Client Version: //p')" ;;
    esac 2>/dev/null
}

from_conda() {
    local prefix=$cache/tools/${1/=/-}
    is_new_enough && command -v "$tool" && return
    mkdir -p "$cache/tools"
    # Tests ask at the same time.
    exec 9>"$prefix.lock"
    flock 9
    if [ ! -e "$prefix/.installed" ]; then
        command -v micromamba >/dev/null || unavailable "micromamba is missing; put either on PATH"
        rm -rf "$prefix"
        (umask 022 && micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$1") >&2 ||
            unavailable "micromamba could not install it"
        touch "$prefix/.installed"
    fi
    echo "$prefix/bin/${tool%-[0-9]*}"
}

# Installs the npm package $1, and prints the path of a script that runs the tool with a recent Node.
from_npm() {
    local prefix=$cache/tools/${1/@/-} node
    node=$("$0" node)
    mkdir -p "$prefix"
    exec 9>"$prefix.lock"
    flock 9
    if [ ! -x "$prefix/$tool" ]; then
        PATH=${node%/*}:$PATH npm install --prefix "$prefix" --ignore-scripts --no-audit --no-fund --loglevel error "$1" >&2 ||
            unavailable "npm could not install it"
        printf '#!/usr/bin/env bash\nexec %q %q "$@"\n' "$node" "$prefix/node_modules/.bin/$tool" >"$prefix/$tool"
        chmod +x "$prefix/$tool"
    fi
    echo "$prefix/$tool"
}

# Installs the PyPI package $1 in a virtual environment, and prints the path of that environment's Python.
from_pypi() {
    local prefix=$cache/tools/${1/==/-}
    mkdir -p "$cache/tools"
    exec 9>"$prefix.lock"
    flock 9
    if [ ! -e "$prefix/.installed" ]; then
        python3 -m venv --clear "$prefix" >&2 || unavailable "python3 cannot create a virtual environment"
        "$prefix/bin/pip" install --quiet --disable-pip-version-check "$1" >&2 || unavailable "pip could not install it"
        touch "$prefix/.installed"
    fi
    echo "$prefix/bin/python"
}

# Unpacks the Debian package $1, because installing it could start a server. Prints the path of its file $2.
from_debian() {
    local prefix=$cache/tools/$1
    mkdir -p "$prefix"
    exec 9>"$prefix.lock"
    flock 9
    if [ ! -e "$prefix/.installed" ]; then
        # In a container the lists may be empty; only root can fetch them.
        (cd "$prefix" && { apt-get -qq download "$1" || { apt-get -qq update && apt-get -qq download "$1"; }; } &&
            dpkg-deb --extract "$1"_*.deb . && rm "$1"_*.deb) >&2 || unavailable "apt-get could not download it"
        touch "$prefix/.installed"
    fi
    echo "$prefix/$2"
}

# Prints the path of a script that runs the tool in its own mount namespace, where /usr/share has its package's files.
from_debian_with_share() {
    local prefix=$cache/tools/$tool unshare=(unshare --mount)
    [ "$(id -u)" = 0 ] || unshare+=(--map-root-user)
    "${unshare[@]}" true || unavailable "this user cannot create a mount namespace"
    from_debian "$tool" usr/bin >/dev/null
    if [ ! -x "$prefix/$tool" ]; then
        printf '#!/usr/bin/env bash\nexec %s sh -c %q %q %q "$@"\n' "${unshare[*]}" \
            "mount --bind \"\$0\" /usr/share && exec \"\$@\"" \
            "$prefix/usr/share" "$prefix/usr/bin/$tool" >"$prefix/$tool"
        chmod +x "$prefix/$tool"
    fi
    echo "$prefix/$tool"
}

case $tool in
cargo-deb) from_crates 3.8.0 ;;
cargo-mutants) from_crates 27.1.0 ;;
cargo-deny) if command -v micromamba >/dev/null; then from_conda cargo-deny=0.19.0; else from_crates 0.19.0; fi ;;
actionlint) from_conda actionlint=1.7.12 ;;
docker-compose) from_conda docker-compose=5.5.1 ;;
kustomize) from_conda kustomize=5.8.1 ;;
helm) from_conda kubernetes-helm=4.2.0 ;;
helm-3) from_conda kubernetes-helm=3.19.0 ;;
kubectl) from_conda kubernetes-client=1.34.3 ;;
kube-apiserver | kube-controller-manager | kube-scheduler | kube-proxy | kubelet) from_conda kubernetes-server=1.34.3 ;;
etcd) from_conda etcd=3.4.16 ;;
coredns) from_conda coredns=1.8.4 ;;
weed) from_conda seaweedfs=4.18 ;;
node) from_conda nodejs=26.10.0 ;;
python3.13) from_conda python=3.13 ;;
node-20) from_conda nodejs=20.20.2 ;;
node-22) from_conda nodejs=22.22.3 ;;
node-24) from_conda nodejs=24.16.0 ;;
vault) from_conda vault=2.0.1 ;;
moto_server) from_conda moto=5.1.22 ;;
azurite-blob) from_npm azurite@3.38.0 ;;
aiosmtpd) from_pypi aiosmtpd==1.4.6 ;;
prometheus-alertmanager) from_debian_with_share ;;
containerd) from_debian containerd usr/bin/containerd ;;
cni-plugins) from_debian containernetworking-plugins usr/lib/cni ;;
busybox) from_debian busybox-static bin/busybox ;;
*) echo "tool: unknown tool $tool" >&2 && exit 2 ;;
esac
