//! Where a node or an agent keeps its files, and the user that it runs as.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use reeve_bootstrap::tables::text;
use reeve_cli_core::failure::{Exit, Failure};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use toml::{Table, toml};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Registry,
    Agent,
    /// The agent of an external group. This agent does not run PostgreSQL itself.
    ExternalAgent,
}

impl Service {
    /// The name of the package and of its systemd unit.
    pub fn name(self) -> &'static str {
        match self {
            Service::Registry => "reeve-registry",
            Service::Agent => "reeve-agent",
            Service::ExternalAgent => "reeve-agent-external",
        }
    }

    pub fn program(self) -> &'static str {
        match self {
            Service::ExternalAgent => Service::Agent.name(),
            _ => self.name(),
        }
    }

    fn config_name(self) -> &'static str {
        match self {
            Service::Registry => "registry.toml",
            Service::Agent | Service::ExternalAgent => "agent.toml",
        }
    }

    pub fn user(self) -> &'static str {
        match self {
            Service::Registry => "reeve",
            Service::Agent => "postgres",
            Service::ExternalAgent => "reeve-agent",
        }
    }
}

#[derive(Clone)]
pub struct Layout {
    pub service: Service,
    pub config: PathBuf,
    pub root_key: PathBuf,
    pub state_dir: PathBuf,
    socket_dir: PathBuf,
    /// The data folder of a server that is taken over. Any other is in `state_dir`.
    pub(crate) postgres_dir: Option<PathBuf>,
    /// The user id and group id of the service. `None` if the service runs as the current user.
    pub owner: Option<(u32, u32)>,
}

impl Layout {
    /// The layout for a system service, with the paths and users that the units in `deploy/systemd` expect.
    pub fn system(service: Service) -> Result<Layout, Failure> {
        let (name, user) = (service.name(), service.user());
        if !geteuid().is_root() {
            let failure = Failure::usage(format!("{name} was not set up"), "setting it up needs root");
            return Err(failure.fix("run this command with sudo, or choose a folder of your own with --dir"));
        }
        let owner = id("-u", user).zip(id("-g", user)).ok_or_else(|| {
            Failure::error(format!("{name} was not set up"), format!("there is no user {user}"))
                .fix(format!("install the package {name}; see docs/start/install.md"))
        })?;
        Ok(Layout {
            service,
            config: Path::new("/etc/reeve").join(service.config_name()),
            root_key: "/etc/reeve/root.key".into(),
            state_dir: Path::new("/var/lib").join(name),
            socket_dir: Path::new("/run").join(name),
            postgres_dir: None,
            owner: Some(owner),
        })
    }

    /// The layout for `--dir`. All files are in one folder and belong to the current user.
    pub fn in_folder(service: Service, dir: PathBuf) -> Layout {
        Layout {
            service,
            config: dir.join(service.config_name()),
            root_key: dir.join("root.key"),
            socket_dir: dir.join("run"),
            state_dir: dir,
            postgres_dir: None,
            owner: None,
        }
    }

    /// The path of the service's program.
    pub fn program(&self) -> Result<PathBuf, Failure> {
        reeve_local::program(self.service.program()).map_err(|error| {
            Failure::error(format!("{} is not installed", self.service.program()), format!("{error:#}"))
                .fix(format!("install the package {}", self.service.name()))
        })
    }

    /// The configuration settings that hold this layout's paths.
    pub fn paths(&self) -> Table {
        let state = |name: &str| text(&self.state_dir.join(name));
        let postgres_dir = self.postgres_dir.as_deref().map_or_else(|| state("postgres"), text);
        match self.service {
            Service::Registry => toml! {
                data_dir = (state("data"))
                [identity]
                cert = (state("node.crt"))
                key = (state("node.key.pem"))
                ca = (state("root.crt"))
                [keys]
                path = (text(&self.root_key))
            },
            Service::Agent => toml! {
                data_dir = (state("agent"))
                [postgres]
                data_dir = postgres_dir
                socket_dir = (text(&self.socket_dir))
            },
            Service::ExternalAgent => toml! {
                data_dir = (state("agent"))
                [external]
                ca_file = (text(&self.config.with_file_name("server-ca.crt")))
            },
        }
    }

    /// Creates the state folder, owned by the service's user. If the folder already exists, its owner is changed only
    /// if the folder is empty, as a newly mounted volume is.
    pub fn make_state_dir(&self) -> anyhow::Result<()> {
        let dir = &self.state_dir;
        let make = || {
            // With `--dir`, the agent may run as root and start PostgreSQL as another user. Mode 0711 lets that user
            // reach its data directory.
            let mode = if self.owner.is_some() { 0o700 } else { 0o711 };
            if !dir.is_dir() {
                DirBuilder::new().recursive(true).mode(mode).create(dir)?;
                // The umask may have narrowed the mode.
                fs::set_permissions(dir, Permissions::from_mode(mode))?;
            }
            let is_empty = fs::read_dir(dir)?.flatten().all(|entry| entry.file_name() == "lost+found");
            match self.owner {
                Some((uid, gid)) if is_empty => chown(dir, Some(uid), Some(gid)),
                _ => io::Result::Ok(()),
            }
        };
        make().with_context(|| format!("cannot create {}", dir.display()))
    }

    /// Creates the configuration's folder if it is missing. The new folder gets mode 0755 regardless of the umask, so
    /// that the service's user can enter it.
    pub fn make_config_dir(&self) -> anyhow::Result<()> {
        self.config.parent().map_or(Ok(()), make_open_dir)
    }

    /// Runs `work` as the service's user. Programs that `work` starts run as that user too. Root must not write into
    /// that user's folders, because a symbolic link there could redirect the write.
    pub(crate) fn as_owner<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, Failure> + Send,
    ) -> Result<T, Failure> {
        as_user(self.service.user(), self.owner, work)
    }
}

/// Creates a folder if it is missing. The new folder gets mode 0755 regardless of the umask, so that other users can
/// enter it.
pub fn make_open_dir(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    fs::create_dir_all(dir)
        .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o755)))
        .with_context(|| format!("cannot create {}", dir.display()))
}

/// Creates and locks a folder. A second command cannot take the lock until the returned file is dropped.
pub(crate) fn lock_folder(folder: &Path) -> Result<File, Failure> {
    make_open_dir(folder)?;
    let file = File::open(folder).with_context(|| format!("cannot open {}", folder.display()))?;
    if let Err(fs::TryLockError::WouldBlock) = file.try_lock() {
        let failure = Failure::new(Exit::Conflict, "another command is setting up this machine", "");
        return Err(failure.fix("wait until that command has ended"));
    }
    Ok(file)
}

/// Runs `work` with the user id and group id of the user `name`, or as the current user if `ids` is `None`.
pub(crate) fn as_user<T: Send>(
    name: &str,
    ids: Option<(u32, u32)>,
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    as_user_in(name, ids, &[], work)
}

/// Like [`as_user`], as a member of further groups.
pub(crate) fn as_user_in<T: Send>(
    name: &str,
    ids: Option<(u32, u32)>,
    groups: &[u32],
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let Some((uid, gid)) = ids else {
        return work();
    };
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).chain([gid]).collect();
    let switched = move || {
        set_thread_groups(&groups)
            .and_then(|()| set_thread_res_gid(gid, gid, gid))
            .and_then(|()| set_thread_res_uid(uid, uid, uid))
            .with_context(|| format!("cannot become the user {name}"))?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(switched).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn id(kind: &str, user: &str) -> Option<u32> {
    let output = Command::new("id").args([kind, user]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}
