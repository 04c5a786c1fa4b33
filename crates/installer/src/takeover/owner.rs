//! The OS user that owns the server's data folder.

use std::io;
use std::process::Command;

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use crate::layout::as_user_in;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    /// All of the user's groups. On Debian, only one of them may read the server's private key.
    pub groups: Vec<u32>,
}

impl Owner {
    pub(super) fn of(uid: u32) -> anyhow::Result<Owner> {
        let id = |flag: &str| {
            let output = Command::new("id").args([flag, &uid.to_string()]).output().ok()?;
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        let found = || {
            let groups = id("-G")?.split(' ').filter_map(|group| group.parse().ok()).collect();
            Some(Owner { name: id("-un")?, uid, gid: id("-g")?.parse().ok()?, groups })
        };
        found().with_context(|| format!("user {uid} has no name on this machine"))
    }

    /// Runs `work` as this user, if this process is root's. Root must not write into that user's folders, because a
    /// symbolic link there could redirect the write.
    pub(super) fn run<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> Result<T, Failure> {
        let ids = geteuid().is_root().then_some((self.uid, self.gid));
        as_user_in(&self.name, ids, &self.groups, || Ok(work()?))
    }

    /// Reads a file in `/proc` about one of this user's processes. In a container, root may lack the right to do so.
    pub(super) fn inspect<T: Send>(&self, read: impl Fn() -> io::Result<T> + Sync) -> Option<T> {
        read().ok().or_else(|| self.run(|| Ok(read()?)).ok())
    }
}
