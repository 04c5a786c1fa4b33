//! Lets an operator regain access after certificates have expired. The operator needs a node's files and the root key.

pub mod admin_token;
pub mod node_certificate;

use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use reeve_storage::envelope::EnvelopeKey;

use crate::config::Config;
use crate::keys::{KeyRing, open_or_make, saved};

/// Reads the root key, and verifies it by decrypting the node's data key.
fn unlock(config: &Config) -> anyhow::Result<(KeyRing, EnvelopeKey)> {
    let data_dir = &config.data_dir;
    let data_key = fs::metadata(data_dir.join("node.key")).with_context(|| {
        format!(
            "data_dir: {} holds no readable node.key; run this on a registry node that has been started before",
            data_dir.display()
        )
    })?;
    // The command must run as the same OS user as the node. Otherwise the node could not read the files that the
    // command creates here.
    ensure!(
        data_key.uid() == rustix::process::geteuid().as_raw(),
        "data_dir: {} belongs to user {uid}; run this as that user, for example with `sudo -u '#{uid}'`",
        data_dir.display(),
        uid = data_key.uid()
    );
    let root = saved::load(&config.keys.path, data_dir).context("keys.path: the root key is required")?;
    let sealer = open_or_make(data_dir, &config.cluster, &root)
        .with_context(|| format!("keys.path: {} is not this node's root key", config.keys.path.display()))?;
    Ok((root, sealer))
}
