//! Writes a registry node's `registry.toml`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Serialize;
use toml::{Table, Value};

use crate::files;
use crate::init::IdentityFiles;
use crate::tables::{merge, table, text};

/// The addresses that a node listens on.
#[derive(Clone, Debug, Serialize)]
pub struct ListenAddresses {
    pub api: String,
    pub peer: String,
    pub http: String,
}

/// Addresses at which clients and peers reach a node.
#[derive(Clone, Debug, Serialize)]
pub struct AdvertisedAddresses {
    pub api: String,
    pub peer: String,
}

/// A registry node's configuration.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub cluster: String,
    pub node_id: u64,
    /// The folder for the log, the snapshots and the archive.
    pub data_dir: PathBuf,
    /// The folder for the configuration file and the node's certificate and key.
    pub dir: PathBuf,
    pub listen: ListenAddresses,
    pub advertise: AdvertisedAddresses,
    pub provider_key: PathBuf,
    /// Pairs of a peer's node id and an address. This node dials that address instead of the peer's advertised address.
    pub peers: Vec<(u64, String)>,
    /// The API addresses of existing nodes, which this node contacts to join the cluster.
    pub seeds: Vec<String>,
    /// Further settings. They override the settings that are generated from the fields above.
    pub settings: Table,
}

impl NodeConfig {
    pub(crate) fn identity_files(&self) -> IdentityFiles {
        IdentityFiles {
            cert: self.dir.join("node.crt"),
            key: self.dir.join("node.key.pem"),
            ca: self.dir.join("root.crt"),
        }
    }

    /// Writes the configuration file, and returns its path. Only its owner may read it, because `alerts.webhook` may
    /// hold a secret.
    pub fn write(&self, path: &Path) -> Result<PathBuf> {
        let identity = self.identity_files();
        let mut top = Table::new();
        top.insert("cluster".into(), self.cluster.clone().into());
        top.insert("node_id".into(), integer(self.node_id)?);
        top.insert("data_dir".into(), text(&self.data_dir));
        top.insert("listen".into(), Value::try_from(&self.listen)?);
        top.insert("advertise".into(), Value::try_from(&self.advertise)?);
        let identity = [("cert", identity.cert), ("key", identity.key), ("ca", identity.ca)];
        top.insert("identity".into(), table(identity.map(|(key, path)| (key.to_owned(), text(&path)))));
        let keys = [("provider", "file".into()), ("path", text(&self.provider_key))];
        top.insert("keys".into(), table(keys.map(|(key, value)| (key.to_owned(), value))));
        if !self.peers.is_empty() {
            let peers = self.peers.iter().map(|(id, at)| (id.to_string(), at.clone().into()));
            top.insert("dial".into(), table([("peers".to_owned(), table(peers))]));
        }
        if !self.seeds.is_empty() {
            top.insert("seeds".into(), table([("api".to_owned(), self.seeds.clone().into())]));
        }
        merge(&mut top, &self.settings);
        std::fs::create_dir_all(&self.data_dir)
            .with_context(|| format!("creating {}", self.data_dir.display()))?;
        files::write_secret(path, &toml::to_string_pretty(&top)?)?;
        Ok(path.to_owned())
    }
}

fn integer(number: u64) -> Result<Value> {
    Ok(Value::Integer(i64::try_from(number).context("node id")?))
}
