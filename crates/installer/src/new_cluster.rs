//! Creates the cluster's files once, and gives them to the node and the admin.
//!
//! The files stay in a staging folder until both the node's files and the admin's files have been installed. That
//! folder is removed before the node first starts, so the files can never be used to create a second cluster with the
//! same id.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use reeve_bootstrap::{InitOptions, Region, cluster_init};
use reeve_cli_core::context_file::Context;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_storage::files::{rename, wipe};

use crate::machine::{self, Machine};

pub struct NewCluster<'a> {
    pub machine: &'a Machine,
    pub name: &'a str,
    pub region: &'a str,
    pub admin: &'a str,
}

impl NewCluster<'_> {
    /// Checks that this machine is unused, or that an earlier run set it up with the same options.
    pub fn check(&self) -> Result<(), Failure> {
        let (machine, waiting) = (self.machine, self.waiting());
        if waiting.exists() {
            return self.check_options(&waiting.join("n1/registry.toml"));
        }
        if machine.has_node() {
            self.check_options(machine.node_config())?;
            return self.saved_context().map(drop);
        }
        if let Some(path) = machine.existing_files().first() {
            let what = format!("{} belongs to an earlier installation", path.display());
            return Err(Failure::new(Exit::Conflict, what, "a new cluster is never created over existing files").fix(
                "mount the node's data disk if it is missing; to rebuild a lost cluster, use `reeve recover` on an \
                 unused machine",
            ));
        }
        let (account, folder) = (&machine.account, machine.account.folder(self.name));
        if account.context(self.name)?.is_some() || folder.exists() {
            let why = format!(
                "{} has a context with that name, or {} exists",
                account.context_file.display(),
                folder.display()
            );
            let failure =
                Failure::new(Exit::Conflict, format!("you have a cluster named {} already", self.name), why);
            return Err(failure.fix("choose another name with --name"));
        }
        Ok(())
    }

    /// Creates the cluster unless it exists, installs its node, and saves the admin's identity. Returns that identity.
    pub fn install(&self) -> Result<Context, Failure> {
        let (machine, waiting) = (self.machine, self.waiting());
        let part = waiting.with_added_extension("part");
        remove(&part)?;
        if !waiting.exists() && !machine.has_node() {
            cluster_init(&InitOptions {
                cluster: self.name.to_owned(),
                dir: part.clone(),
                admin: self.admin.to_owned(),
                regions: vec![Region { name: self.region.to_owned(), display_name: self.region.to_owned() }],
                listen: machine.listen(),
                advertise: machine.advertised(),
                peers: Vec::new(),
                settings: Default::default(),
            })?;
            rename(&part, &waiting).with_context(|| format!("cannot create {}", waiting.display()))?;
        }
        if waiting.exists() {
            machine.account.save_admin(self.name, &waiting, machine.advertised().api)?;
            machine.install_node(self.name, &waiting, 1)?;
            rename(&waiting, &part).with_context(|| format!("cannot remove {}", waiting.display()))?;
            remove(&part)?;
        }
        self.saved_context()
    }

    fn waiting(&self) -> PathBuf {
        self.machine.folder().join("reeve-new-cluster")
    }

    fn check_options(&self, config: &Path) -> Result<(), Failure> {
        let api = self.machine.advertised().api;
        for (key, wanted, flags) in
            [("cluster", self.name, "--name"), ("advertise.api", api.as_str(), "--host and --port")]
        {
            let found = machine::setting(config, key)?.unwrap_or_default();
            if found != wanted {
                let why = format!("`{key}` in {} is {found}, not {wanted}", config.display());
                let failure = Failure::new(Exit::Conflict, "this machine was set up with other options", why);
                return Err(failure.fix(format!("repeat the command with the same {flags} as before")));
            }
        }
        Ok(())
    }

    /// Returns the admin's saved CLI context. Fails unless the context lists this machine's node.
    fn saved_context(&self) -> Result<Context, Failure> {
        let (account, api) = (&self.machine.account, self.machine.advertised().api);
        account.context(self.name)?.filter(|context| context.nodes.contains(&api)).ok_or_else(|| {
            let why = format!("{} has no context {} for {api}", account.context_file.display(), self.name);
            Failure::new(Exit::Conflict, "this machine has a node, but you have no identity for it", why).fix(
                "run the command as the user who set up the machine; or create a token with `reeve-registry \
                 --config FILE admin-token`, and use it with `reeve cluster enroll`",
            )
        })
    }
}

/// Removes a folder that `cluster_init` wrote, if it exists. The keys that protect the cluster are overwritten first.
fn remove(folder: &Path) -> anyhow::Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    let secrets = ["root.key", "ca/root.key", "n1/data/bootstrap.json"].map(|name| folder.join(name));
    let wiped = secrets.iter().filter(|file| file.exists()).try_for_each(|file| wipe(file));
    wiped
        .and_then(|()| fs::remove_dir_all(folder))
        .with_context(|| format!("cannot remove {}", folder.display()))
}
