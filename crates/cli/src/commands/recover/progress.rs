//! The file in which a recovery keeps its progress. The file holds no secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context as _;
use reeve_domain::cluster::registry_restore::forecast::Forecast;
use reeve_domain::values::Name;
use reeve_installer::machine::Machine;
use serde::{Deserialize, Serialize};

use super::outcome::Outcome;
use super::source::Restored;
use crate::failure::{Exit, Failure};
use crate::files;

const FORMAT: u32 = 1;
const FILE: &str = "recovery.json";

/// The progress of a recovery. It is first saved once the registry has been restored.
#[derive(Serialize, Deserialize)]
pub(super) struct Progress {
    format: u32,
    /// The store's URL.
    store: String,
    /// The new node's API address.
    address: String,
    pub cluster_id: String,
    pub node_id: u64,
    pub forecast: Forecast,
    /// The new group's major version of PostgreSQL. `None` means the newest installed version, or that other hosts
    /// provide the new groups.
    pub postgres: Option<u32>,
    /// The groups that this recovery has identified as lost. A later run cannot identify them by probing again,
    /// because the new server may be listening at a lost group's address.
    pub lost: BTreeSet<Name>,
    /// Each tenant's last outcome, by id. The outcomes are saved here because the registry lists only the tenants of
    /// the last attempt to recover a group.
    pub outcomes: BTreeMap<String, Outcome>,
}

/// The folder that holds the restored registry until the node is installed.
pub(super) fn staging(machine: &Machine) -> PathBuf {
    machine.folder().join("reeve-recovery.part")
}

impl Progress {
    pub(super) fn new(restored: Restored, store: &str, address: String, postgres: Option<u32>) -> Progress {
        Progress {
            format: FORMAT,
            store: store.to_owned(),
            address,
            cluster_id: restored.cluster_id,
            node_id: restored.node_id,
            forecast: restored.forecast,
            postgres,
            lost: BTreeSet::new(),
            outcomes: BTreeMap::new(),
        }
    }

    /// Loads the progress that an earlier run saved on this machine. Returns `None` if there was no such run, or if
    /// the node that it restored has since been removed.
    pub(super) fn load(machine: &Machine, store: &str) -> Result<Option<Progress>, Failure> {
        let path = machine.folder().join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let progress = serde_json::from_slice::<Progress>(&bytes).ok().filter(|read| read.format == FORMAT);
        let progress = progress.ok_or_else(|| {
            let why = "it is damaged, or another program or release wrote it";
            Failure::new(Exit::Conflict, format!("{} cannot be used", path.display()), why)
                .fix("move it away; if the registry already runs here, continue with `reeve group recover`")
        })?;
        if !machine.has_node() && !staging(machine).exists() {
            return Ok(None);
        }
        if progress.store != store || progress.address != machine.advertised().api {
            let why = format!("it used the store {} and the address {}", progress.store, progress.address);
            let failure = Failure::new(Exit::Conflict, "another recovery has begun on this machine", why);
            return Err(failure.fix("repeat the command with that store, --host and --port"));
        }
        Ok(Some(progress))
    }

    /// The new groups that take the lost groups' tenants.
    pub(super) fn targets(&self) -> BTreeSet<&Name> {
        self.lost.iter().map(|lost| self.forecast.target_of(lost)).collect()
    }

    /// Whether the new groups must archive their WAL, because a lost group did.
    pub(super) fn archives_wal(&self) -> bool {
        match self.forecast.is_local() {
            true => self.postgres.is_some(),
            false => self.forecast.postgres(&BTreeSet::new()).is_some(),
        }
    }

    pub(super) fn save(&self, machine: &Machine) -> Result<(), Failure> {
        let path = machine.folder().join(FILE);
        let json = serde_json::to_vec(self).context("serializing the recovery's progress")?;
        Ok(files::write_secret(&path, json).with_context(|| format!("cannot write {}", path.display()))?)
    }
}
