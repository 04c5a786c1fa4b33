# shellcheck shell=bash
# The cgroups of a cluster, for cgroup v1 and v2. They are named after the process that serves it, and have a child for
# the control plane and for each node.

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# The cgroup v1 hierarchies, such as "cpu,cpuacct" and "name=systemd".
hierarchies() { sed -n 's/^[1-9][0-9]*:\([^:]*\):.*/\1/p' /proc/self/cgroup; }

# cgroups_of ID
cgroups_of() { find /sys/fs/cgroup -type d -name "reeve-kubernetes-$1" -prune 2>/dev/null || true; }

# Creates a cgroup that can take processes and limits.
create_cgroup() {
    local parent=${1%/*} controller
    mkdir "$1" || return
    if is_cgroup_v2; then
        for controller in $(<"$parent/cgroup.controllers"); do
            echo "+$controller" >"$parent/cgroup.subtree_control" || return
        done
    elif [ -e "$1/cpuset.cpus" ]; then
        cat "$parent/cpuset.cpus" >"$1/cpuset.cpus" && cat "$parent/cpuset.mems" >"$1/cpuset.mems"
    fi
}

# set_cpu_weight CGROUP PROCESSES gives it as much of a busy CPU as that many processes get.
set_cpu_weight() {
    if [ -e "$1/cpu.weight" ]; then echo $(($2 * 100)) >"$1/cpu.weight"; fi
    if [ -e "$1/cpu.shares" ]; then echo $(($2 * 1024)) >"$1/cpu.shares"; fi
}

# create_cgroups ID
create_cgroups() {
    local parents=() hierarchy parent own
    if is_cgroup_v2; then
        # A cgroup that has processes, as ours does, cannot pass controllers on.
        grep -qw cpu /sys/fs/cgroup/cgroup.controllers && grep -qw memory /sys/fs/cgroup/cgroup.controllers || return
        parents=(/sys/fs/cgroup)
    else
        [ -d /sys/fs/cgroup/cpu ] && [ -d /sys/fs/cgroup/memory ] || return
        # Below our own cgroups, so that their limits still apply.
        for hierarchy in $(hierarchies); do
            own=$(sed -n "s/^[0-9]*:$hierarchy://p" /proc/self/cgroup)
            parents+=("/sys/fs/cgroup/${hierarchy#name=}${own%/}")
        done
    fi
    for parent in "${parents[@]}"; do
        create_cgroup "$parent/reeve-kubernetes-$1" || return
        # One for each child. A node can use what the others leave, and a starved primary would lose its lease.
        set_cpu_weight "$parent/reeve-kubernetes-$1" 4
    done
}

# join_cgroup NAME moves this shell to a new child of the cluster's cgroup.
join_cgroup() {
    local parent
    for parent in $(cgroups_of "$(<"${state:?}/serve.pid")"); do
        create_cgroup "$parent/$1"
        echo 0 >"$parent/$1/cgroup.procs"
    done
}

# In a node's new cgroup namespace: mounts a new /sys, and moves this shell to the cgroup "system", beside the pods.
mount_node_cgroups() {
    local hierarchy root version=1
    ! is_cgroup_v2 || version=2
    umount --recursive /sys
    mount -t sysfs -o ro sysfs /sys
    if [ $version = 2 ]; then
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        # The root must be empty before it can pass controllers on.
        mkdir /sys/fs/cgroup/system
        echo 0 >/sys/fs/cgroup/system/cgroup.procs
        return
    fi
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for hierarchy in $(hierarchies); do
        root=/sys/fs/cgroup/${hierarchy#name=}
        mkdir "$root"
        mount -t cgroup -o "${hierarchy/#name=/none,name=}" cgroup "$root"
        create_cgroup "$root/system"
        echo 0 >"$root/system/cgroup.procs"
    done
}

remove_cgroups() {
    local cgroup
    for cgroup in $(cgroups_of "$1"); do find "$cgroup" -depth -type d -delete; done
}

# Removes the cgroups of clusters whose serving process was killed.
remove_stale_cgroups() {
    local id
    for id in $(cgroups_of '*' | sed 's/.*-//' | sort -u); do
        [ -e "/proc/$id" ] || remove_cgroups "$id" || true
    done
}
