//! Switches this node to the key ring that the State names, and reports the node's progress.
//!
//! Each step is safe to repeat. A ring is saved to disk before anything depends on that ring.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use reeve_domain::Command;
use reeve_domain::access::role::Action;
use reeve_domain::cluster::keys::{Keys, KeysCommand, NodeReport, Ring};
use reeve_domain::machine::frozen_text::STILL_NEEDED;
use reeve_storage::files;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::saved::{self, ACTIVE, PENDING};
use super::{KeyFile, KeyRing, failpoint, node_key};
use crate::NodeContext;
use crate::config::Config;
use crate::node::loops;
use crate::policy::{self, Caller};

const EVERY: Duration = Duration::from_millis(200);
/// The pause before a failed step is retried, and between checks for leftover key files.
const RETRY: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(5);

struct Follower {
    keys: Arc<KeyRing>,
    cluster: String,
    data_dir: PathBuf,
    key_path: PathBuf,
    report: NodeReport,
    /// The generation of the last key ring that was decrypted without the file at `key_path`.
    opened_by_provider: u64,
}

pub async fn run(node: NodeContext, config: Config, stop: CancellationToken) {
    let mut follower = Follower {
        keys: node.authority.ring(),
        cluster: config.cluster,
        data_dir: config.data_dir,
        key_path: config.keys.path,
        report: NodeReport::default(),
        opened_by_provider: 0,
    };
    let (mut seen, mut due) = (None, Instant::now());
    while stop.run_until_cancelled(tokio::time::sleep(EVERY)).await.is_some() {
        loops::begin_round();
        let keys = node.consensus.published().state.keys.clone();
        let step = (keys.generation, keys.pending.is_some());
        if keys.generation == 0 || (seen == Some(step) && Instant::now() < due) {
            continue;
        }
        let stepping = tokio::task::spawn_blocking(move || {
            let is_current = follower.step(&keys);
            (follower, is_current)
        });
        let Ok((back, is_current)) = stepping.await else {
            return;
        };
        follower = back;
        (seen, due) = (Some(step), Instant::now() + RETRY);
        if is_current
            && let Some(Err(error)) = stop.run_until_cancelled(report(&node, &follower.report)).await
        {
            debug!(error = format!("{error:#}"), "the state of this node's keys was not reported");
            seen = None;
        }
    }
}

async fn report(node: &NodeContext, report: &NodeReport) -> anyhow::Result<()> {
    let published = node.consensus.published();
    if published.state.keys.nodes.get(&node.node_id) == Some(report) {
        return Ok(());
    }
    let command = KeysCommand::ReportNode { node: node.node_id, report: report.clone() };
    propose(node, command).await
}

/// Proposes this node's report about itself.
pub(super) async fn propose(node: &NodeContext, command: KeysCommand) -> anyhow::Result<()> {
    let published = node.consensus.published();
    let caller = Caller::new(Some(node.signer.spiffe()), None, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let permit = policy::decide(&published.state, &caller, Action::UseOwnIdentity, None)?;
    policy::propose(node, permit, Command::Keys(command), TIMEOUT).await?.outcome?;
    Ok(())
}

impl Follower {
    /// Updates this node's keys to match `keys`. While the node replays its Raft log, a ring on disk can be newer than
    /// `keys`. In that case, this function does nothing and returns false.
    fn step(&mut self, keys: &Keys) -> bool {
        let on_disk = |name| saved::read(&self.data_dir, name).ok().flatten().map(|ring| ring.generation);
        let (active, pending) = (on_disk(ACTIVE), on_disk(PENDING));
        if active > keys.ring.as_ref().map(|ring| ring.generation) || pending > Some(keys.generation) {
            return false;
        }
        let error = self.follow(keys, pending.is_some()).err();
        let error = error.map_or_else(String::new, |error| format!("{error:#}"));
        if !error.is_empty() && error != self.report.error {
            warn!(error, "this node cannot switch to the new keys; retrying");
        }
        self.report.error = error;
        true
    }

    fn follow(&mut self, keys: &Keys, has_saved_pending: bool) -> anyhow::Result<()> {
        if let Some(ring) = &keys.ring {
            if self.report.active != ring.generation {
                self.keys.activate(ring)?;
                failpoint::at("keys activated");
                saved::write(&self.data_dir, ACTIVE, ring).context("cannot save the key ring")?;
                failpoint::at("keys active_saved");
                node_key::rewrap(&self.data_dir, &self.cluster, &self.keys)?;
                failpoint::at("keys node_key_wrapped");
                self.keys.forget_others(keys.pending.as_deref());
                self.report.active = ring.generation;
                info!(generation = ring.generation, provider = %ring.provider, "using the key ring");
            }
            self.report.key_file = self.remove_key_files(ring);
        }
        match &keys.pending {
            Some(ring) if self.report.staged != ring.generation => {
                failpoint::at("keys staged");
                self.keys.stage(ring)?;
                saved::write(&self.data_dir, PENDING, ring).context("cannot save the key ring")?;
                failpoint::at("keys pending_saved");
                self.report.staged = ring.generation;
            }
            None if has_saved_pending => std::fs::remove_file(self.data_dir.join(PENDING))?,
            _ => {}
        }
        Ok(())
    }

    /// Wipes the key files of former providers. If a file with unencrypted keys remains, returns a description of that
    /// file. Otherwise returns an empty string.
    fn remove_key_files(&mut self, ring: &Ring) -> String {
        let former = ring.former_files.iter().map(|file| Path::new(&file.path));
        let mut left = String::new();
        let key_path = self.key_path.clone();
        for path in former.chain([key_path.as_path()]) {
            let Ok(file) = KeyFile::read_any_mode(path) else {
                continue;
            };
            let id = file.plain_key().map(|key| key.id());
            if ring.former_files.iter().any(|former| Some(former.id.as_str()) == id) {
                match files::wipe(path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        left = format!(
                            "{} holds a former root key and cannot be wiped ({error})",
                            path.display()
                        );
                    }
                    _ => info!(path = %path.display(), "removed the key file of the former provider"),
                }
            } else if !file.recovery_ids().is_empty() {
                // Never wipe a recovery key: this may be the only copy.
                left = format!("{} holds a recovery key", path.display());
                if path == key_path.as_path() && !self.starts_without_key_file(ring) {
                    left = format!("{left}; {STILL_NEEDED}");
                }
            }
        }
        if left.is_empty() && !self.key_path.exists() {
            self.keys.forget_file(&ring.provider.key);
        }
        left
    }

    /// Whether the node could start without its key file. To find out, this asks the provider to decrypt the ring.
    /// After one success, the provider is not asked again for this ring.
    fn starts_without_key_file(&mut self, ring: &Ring) -> bool {
        if self.opened_by_provider != ring.generation
            && KeyRing::load(KeyFile::default(), Some(ring.clone()), None).is_ok()
        {
            self.opened_by_provider = ring.generation;
        }
        self.opened_by_provider == ring.generation
    }
}
