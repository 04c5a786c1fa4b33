//! Default settings, sized from the memory that PostgreSQL may use.

use std::path::Path;
use std::{fs, io};

use super::Values;

const MB: u64 = 1 << 20;

/// The machine's memory in MB, or this process's cgroup limit if that is lower. `root` is `/` outside tests.
pub(super) fn available_mb(root: &Path) -> io::Result<u64> {
    let meminfo = fs::read_to_string(root.join("proc/meminfo"))?;
    let total_kb = meminfo.lines().find_map(|line| {
        let number = line.strip_prefix("MemTotal:")?.split_whitespace().next()?;
        number.parse::<u64>().ok()
    });
    let total_mb = total_kb.ok_or_else(|| io::Error::other("/proc/meminfo has no MemTotal"))? / 1024;
    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = cgroups.lines().filter_map(|line| cgroup_limit(root, line));
    Ok(limits.map(|bytes| bytes / MB).fold(total_mb, u64::min))
}

/// The lowest memory limit, in bytes, among a cgroup and its parents. `line` is the cgroup's line in
/// `/proc/self/cgroup`.
fn cgroup_limit(root: &Path, line: &str) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        v1 if v1.split(',').any(|name| name == "memory") => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let limit = |cgroup: &Path| {
        let text = fs::read_to_string(root.join(mount).join(cgroup).join(file)).ok()?;
        text.trim().parse().ok()
    };
    Path::new(path.trim_start_matches('/')).ancestors().filter_map(limit).min()
}

/// The default memory settings, using the fractions that PostgreSQL's manual suggests for a dedicated server.
pub(super) fn defaults(memory_mb: u64, max_connections: u32) -> Values {
    let shared_buffers = (memory_mb / 4).max(16);
    let cache = (memory_mb * 3 / 4).max(16);
    // A statement can use `work_mem` several times over, once for each sort or hash.
    let work_mem = cache / (u64::from(max_connections.max(1)) * 3);
    let sizes = [
        ("shared_buffers", shared_buffers),
        ("effective_cache_size", cache),
        ("work_mem", work_mem.clamp(4, 64)),
        ("maintenance_work_mem", (memory_mb / 16).clamp(64, 2048)),
    ];
    sizes.map(|(name, mb)| (name.to_owned(), format!("{mb}MB"))).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_limit_counts_when_it_is_below_the_machines_memory() {
        let v1 = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        for (cgroup, file, limit, expected_mb) in [
            ("0::/a/b", "sys/fs/cgroup/a/b/memory.max", "max", 8192),
            ("0::/a/b", "sys/fs/cgroup/a/b/memory.max", "1073741824\n", 1024),
            ("0::/a/b", "sys/fs/cgroup/a/memory.max", "2147483648\n", 2048),
            ("0::/a/b", "sys/fs/cgroup/other/memory.max", "2147483648\n", 8192),
            ("0::/", "sys/fs/cgroup/memory.max", "536870912\n", 512),
            // A container sees its own cgroup at the root of the mount.
            ("5:cpu:/x\n4:memory:/docker/1", v1, "1073741824\n", 1024),
            ("4:memory:/", v1, "9223372036854771712\n", 8192),
        ] {
            let root = tempfile::tempdir().unwrap();
            let meminfo = "MemTotal:        8388608 kB\nMemFree: 1 kB\n";
            for (path, text) in [("proc/meminfo", meminfo), ("proc/self/cgroup", cgroup), (file, limit)] {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            assert_eq!(available_mb(root.path()).unwrap(), expected_mb, "{cgroup} {file}");
        }
    }

    #[test]
    fn defaults_grow_with_memory() {
        let sizes = |memory_mb| defaults(memory_mb, 300).into_values().collect::<Vec<_>>();
        // effective_cache_size, maintenance_work_mem, shared_buffers, work_mem
        assert_eq!(sizes(256), ["192MB", "64MB", "64MB", "4MB"]);
        assert_eq!(sizes(16_384), ["12288MB", "1024MB", "4096MB", "13MB"]);
        assert_eq!(sizes(262_144), ["196608MB", "2048MB", "65536MB", "64MB"]);
    }
}
