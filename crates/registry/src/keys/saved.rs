//! Loads a node's keys from the encrypted rings in its folder. The node needs these keys before it can read its log.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use reeve_domain::cluster::keys::{Provider, Ring};
use reeve_proto::backoff::Backoff;
use reeve_storage::files;
use sd_notify::NotifyState;
use tracing::warn;

use super::{Error, KeyFile, KeyRing};
use crate::config::Config;

/// The file with the active ring. The file does not exist until the cluster's keys are first changed.
pub const ACTIVE: &str = "keyring";
/// The file with the pending ring. That ring may become active while the node is down.
pub const PENDING: &str = "keyring.next";

const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Loads a node's keys from the rings in `data_dir` and the key file at `key_path`. This may call the provider.
pub fn load(key_path: &Path, data_dir: &Path) -> Result<KeyRing, Error> {
    let (active, pending) = (read(data_dir, ACTIVE)?, read(data_dir, PENDING)?);
    let needs_file = |ring: &Ring| ring.provider == Provider::first_file(&ring.first);
    let file = match KeyFile::read(key_path) {
        Err(Error::Read { .. } | Error::NoKey(_)) if !active.iter().chain(&pending).all(needs_file) => {
            KeyFile::default()
        }
        file => file?,
    };
    KeyRing::load(file, active, pending)
}

/// Loads a starting node's keys. Retries for as long as the key provider cannot be used.
pub async fn load_or_wait(config: &Config) -> anyhow::Result<KeyRing> {
    let mut backoff = Backoff::between(RETRY_FIRST, RETRY_MAX);
    loop {
        let (key_path, data_dir) = (config.keys.path.clone(), config.data_dir.clone());
        let error = match tokio::task::spawn_blocking(move || load(&key_path, &data_dir)).await? {
            Err(error @ Error::Provider { .. }) => error.to_string(),
            loaded => return Ok(loaded?),
        };
        warn!(error, "waiting for the key provider; if it is lost, set keys.path to the recovery key");
        let status = format!("waiting for the key provider: {error}");
        // The result is ignored, because the node may be running without systemd.
        let _ =
            sd_notify::notify(&[NotifyState::Status(&status), NotifyState::ExtendTimeoutUsec(600_000_000)]);
        tokio::time::sleep(backoff.next_pause()).await;
    }
}

pub fn read(data_dir: &Path, name: &str) -> Result<Option<Ring>, Error> {
    let path = data_dir.join(name);
    let source = match std::fs::read(&path).map(|bytes| serde_json::from_slice(&bytes)) {
        Ok(Ok(ring)) => return Ok(Some(ring)),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => error,
        Ok(Err(_)) => {
            let why = "it is damaged; copy this file from another node, or run `rejoin`";
            std::io::Error::new(ErrorKind::InvalidData, why)
        }
    };
    Err(Error::Read { path, source })
}

pub fn write(data_dir: &Path, name: &str, ring: &Ring) -> std::io::Result<()> {
    files::write(&data_dir.join(name), json(ring).as_bytes())
}

/// A ring as it is written to files and sent to other programs.
pub fn json(ring: &Ring) -> String {
    // Serializing cannot fail: a ring holds only text and numbers.
    serde_json::to_string_pretty(ring).unwrap_or_default()
}
