//! Regularly checks that the key provider can still decrypt the key ring, and reports any failure. The node needs the
//! provider at startup, so a failure means that a restart would fail.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use reeve_domain::State;
use reeve_domain::cluster::keys::{self, KeysCommand, Provider, Ring};
use reeve_storage::store::error_chain;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::{Error, KeyFile, KeyRing, follow};
use crate::NodeContext;
use crate::node::loops;

const TICK: Duration = Duration::from_secs(1);
const EVERY: Duration = Duration::from_secs(60);
const WHILE_FAILING: Duration = Duration::from_secs(10);
/// The delay between two nodes' checks, so that each node sees the previous node's result.
const STAGGER: Duration = Duration::from_secs(3);
/// If the check fails on this many nodes, the remaining nodes skip it. The purpose is to limit failed logins. Each
/// check may log in to Vault, and Vault locks an AppRole after five refused logins.
const FAILING_MAX: usize = 3;
/// The minimum time before a changed error text is reported. The text may differ on every check, and each report adds
/// a record to the audit log.
const REWORD_AFTER: Duration = Duration::from_secs(600);

pub async fn run(node: NodeContext, key_path: PathBuf, stop: CancellationToken) {
    stop.run_until_cancelled(check_regularly(&node, &key_path)).await;
}

async fn check_regularly(node: &NodeContext, key_path: &Path) {
    let mut ring = node.authority.ring().ring();
    let (mut due, mut reported_at) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(TICK).await;
        loops::begin_round();
        let published = node.consensus.published();
        let state = &published.state;
        let Some(position) = state.nodes.keys().position(|id| *id == node.node_id) else {
            continue;
        };
        let reported = state.key_failures.get(&node.node_id).cloned().unwrap_or_default();
        let current = node.authority.ring().ring();
        if current != ring {
            // The node has just decrypted the new ring, so the next check can wait. But if the State still shows an
            // error for this node, check at once to clear it.
            let pause = if reported.is_empty() { EVERY + STAGGER * position as u32 } else { Duration::ZERO };
            (ring, due) = (current, Instant::now() + pause);
        }
        if Instant::now() < due {
            continue;
        }
        due = Instant::now() + EVERY;
        if reported.is_empty() && keys::provider_check::failures(state).len() >= FAILING_MAX {
            continue;
        }
        let (path, checked, view) = (key_path.to_owned(), ring.clone(), published.clone());
        let result = tokio::task::spawn_blocking(move || check(&path, checked.as_deref(), &view.state)).await;
        // Discard the result if the ring changed during the check. A change of provider removes the former key file,
        // so the check of the old ring may have failed for that reason alone.
        if node.authority.ring().ring() != ring {
            continue;
        }
        // If the nodes share that file, another node can remove it before this node has switched to the new ring.
        if matches!(result, Ok(Err(Error::Read { .. } | Error::NoKey(_))))
            && is_changing(&node.consensus.published().state, ring.as_deref())
        {
            continue;
        }
        let error = match result {
            Ok(result) => result.err().map(|error| error_chain(&error)).unwrap_or_default(),
            // Leave out the panic's message, because it may quote a credential.
            Err(_) => "the check crashed; see the node's log".to_owned(),
        };
        if !error.is_empty() {
            warn!(error, "the key provider cannot decrypt the key ring; do not restart this node");
            due = Instant::now() + WHILE_FAILING;
        }
        let is_news = error.is_empty() != reported.is_empty()
            || (error != reported && reported_at.elapsed() > REWORD_AFTER);
        if is_news {
            (reported_at, due) = (Instant::now(), Instant::now() + WHILE_FAILING);
            if let Err(error) =
                follow::propose(node, KeysCommand::ReportProvider { node: node.node_id, error }).await
            {
                debug!(error = format!("{error:#}"), "the result of the key provider check was not reported");
            }
        }
    }
}

/// Whether another ring is replacing `ring`, which this node uses.
fn is_changing(state: &State, ring: Option<&Ring>) -> bool {
    let named = state.keys.ring.as_ref().map(|named| named.generation);
    state.keys.pending.is_some() || named != ring.map(|ring| ring.generation)
}

/// Loads the keys from the key file and the provider, as a starting node does.
fn check(key_path: &Path, ring: Option<&Ring>, state: &State) -> Result<(), Error> {
    let Some(ring) = ring else {
        let first = keys::first_id(state);
        return match KeyRing::read(key_path)?.has(first) {
            true => Ok(()),
            false => Err(Error::Locked(format!("{} does not hold key {first}", key_path.display()))),
        };
    };
    let file = match KeyFile::read(key_path) {
        Err(Error::Read { .. } | Error::NoKey(_)) if ring.provider != Provider::first_file(&ring.first) => {
            KeyFile::default()
        }
        file => file?,
    };
    KeyRing::check_provider(file, ring)
}
