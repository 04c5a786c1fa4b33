//! Builds the packages, and boots sandboxed hosts that run systemd.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::fixture::sandbox::{Network, Sandbox, bind, clean_env};
use crate::fixture::{from_script, repo, run, skip, tool, wait};

/// Boots the host with the given number. The host has the packages in `/packages`, and shares `/mnt/backups` with the
/// other hosts.
pub(super) type Boot<'a> = &'a dyn Fn(usize) -> Result<Sandbox>;

/// The operating system of the hosts. The packages are always built on this machine.
pub(super) enum System {
    ThisMachine,
    /// With its PostgreSQL 17 and pgBackRest 2.55.
    Debian13,
}

/// Builds the packages and runs `test`. Skips the test if this machine cannot run systemd in a sandbox.
pub(super) fn with_packages(
    system: System,
    test: impl FnOnce(&Network, Boot<'_>) -> Result<()>,
) -> Result<()> {
    let (Some(mut network), Some(_)) = (Network::create()?, tool("cargo-deb")?) else {
        return Ok(());
    };
    let Some(cgroup) = Cgroup::create(&network.dir().file_name().unwrap_or_default().to_string_lossy())?
    else {
        return Ok(skip("it needs a writable cgroup2 hierarchy")?);
    };
    if let System::Debian13 = system {
        let Some(root) = from_script(&mut Command::new(repo("tests/deploy/debian-13.sh")))? else {
            return Ok(());
        };
        network.system = root;
    }
    network.test(|network| {
        let programs = reeve_local::program("reeve")?.with_file_name("");
        let mut package = Command::new(repo("scripts/release/package.sh"));
        run(package.arg("--programs").arg(programs).arg("--out").arg(network.dir().join("packages")))?;
        test(network, &|number: usize| boot(network, number, &cgroup.0))
    })
}

/// Kills a host without warning, and deletes its disk.
pub(super) fn destroy(network: &Network, host: Sandbox, number: usize) -> Result<()> {
    drop(host);
    for folder in [format!("n{number}"), format!("n{number}-units")] {
        fs::remove_dir_all(network.dir().join(folder))?;
    }
    Ok(())
}

/// Gives a host these units of its distribution, which it otherwise lacks.
pub(super) fn restore_units(network: &Network, number: usize, units: &[&str]) -> Result<()> {
    let vendor = network.dir().join(format!("n{number}-units/vendor"));
    for unit in units {
        fs::copy(network.system.join("usr/lib/systemd/system").join(unit), vendor.join(unit))?;
    }
    Ok(())
}

/// Starts systemd with only the packages' units and empty targets, so that none of this machine's services runs. It
/// runs only the generators that a test has put in a folder of their own.
fn boot(network: &Network, number: usize, cgroup: &Path) -> Result<Sandbox> {
    let dir = network.dir().join(format!("n{number}-units"));
    let (vendor, local) = (dir.join("vendor"), dir.join("local"));
    fs::create_dir_all(vendor.join("service.d"))?;
    fs::create_dir_all(&local)?;
    let backups = network.dir().join("backups");
    fs::create_dir_all(&backups)?;
    for target in ["sysinit", "basic", "network-online", "multi-user", "shutdown"] {
        fs::write(vendor.join(format!("{target}.target")), "[Unit]\nDefaultDependencies=no\n")?;
    }
    let log = "[Service]\nStandardOutput=append:/var/log/services.log\nEnvironment=LLVM_PROFILE_FILE=/dev/null\n\
         Environment=REEVE_AGENT_HEALTH__MIN_FREE_DISK=1MB\n";
    fs::write(vendor.join("service.d/log.conf"), log)?;
    let mut options: Vec<OsString> = vec!["--cgroup".into(), cgroup.join(number.to_string()).into()];
    options.extend(bind(vendor, "/usr/lib/systemd/system", false));
    options.extend(bind(local, "/etc/systemd/system", false));
    options.extend(bind(network.dir().join("packages"), "/packages", true));
    options.extend(bind(backups, "/mnt/backups", false));
    let systemd = "container=sandbox SYSTEMD_GENERATOR_PATH=/usr/local/lib/sandbox-generators \
                   setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio \
                   /usr/lib/systemd/systemd --system --unit=multi-user.target";
    let command = [clean_env(), systemd.split(' ').map(str::to_owned).collect()].concat();
    let names = [format!("n{number}"), format!("n{number}.example"), format!("db{number}.example")];
    let host = network.start(&names, &options, &command)?;
    wait("systemd", || host.sh("systemctl is-active multi-user.target"))?;
    // Container images have a `policy-rc.d` that stops packages from restarting services. Remove it.
    host.sh("rm -f /usr/sbin/policy-rc.d")?;
    // systemd has replaced the sandbox's host name with the one in /etc/hostname.
    host.sh(&format!("hostname n{number}"))?;
    Ok(host)
}

/// A new child of this process's cgroup. The systemd of each sandboxed host manages a cgroup inside it.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create(name: &str) -> Result<Option<Cgroup>> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let mount =
            mounts.lines().find(|line| line.contains(" cgroup2 ")).and_then(|line| line.split(' ').nth(1));
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let own = own.lines().find_map(|line| line.strip_prefix("0::"));
        let path = mount.zip(own).map(|(mount, own)| format!("{mount}{own}/{name}"));
        Ok(path.filter(|path| fs::create_dir(path).is_ok()).map(|path| Cgroup(path.into())))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = run(Command::new("find").arg(&self.0).args(["-depth", "-type", "d", "-delete"]));
    }
}
