//! Writes signed checkpoints to the audit store when they are due or requested, removes expired records, and
//! verifies the stores on a schedule.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
use reeve_audit::checkpoint::{Checkpoint, Signer};
use reeve_audit::write::{self, Writer};
use reeve_domain::audit::checkpoint::{self, CheckpointCommand, KEY_AAD, SigningKey, Written};
use reeve_domain::audit::store::verification;
use reeve_domain::values::Name;
use reeve_domain::{Command, Revision, Stamp};
use reeve_proto::backoff::Backoff;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::audit_log::copy;
use crate::node::loops;
use crate::policy;
use crate::{NodeContext, audit_log};

const EVERY: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// How often expired records are removed. The interval is long, because the removal lists every object in the store.
const EXPIRE_EVERY: Duration = Duration::from_secs(24 * 3_600);

pub(super) fn spawn(node: &NodeContext) {
    let (send, receive) = watch::channel(Checkpoint::default());
    // This lock keeps expiry from running together with a verification or with copying. A verification would report
    // the expired records as missing, and copying would bring them back.
    let reading = Arc::new(tokio::sync::Mutex::new(()));
    let (expiring, copying) = (reading.clone(), reading.clone());
    node.spawn_cancellable_loop("audit_checkpoints", move |node| {
        let send = send.clone();
        async move { write_when_due(&node, send).await }
    });
    node.spawn_cancellable_loop("audit_expiry", move |node| {
        let (receive, reading) = (receive.clone(), expiring.clone());
        async move { expire_after_each(&node, receive, &reading).await }
    });
    node.spawn_cancellable_loop("audit_copies", move |node| copy::run(node, copying.clone()));
    node.spawn_loop("audit_verification", move |node, stop| {
        let reading = reading.clone();
        async move {
            stop.run_until_cancelled(verify_when_due(&node, &reading, &stop)).await;
        }
    });
}

async fn verify_when_due(node: &NodeContext, reading: &tokio::sync::Mutex<()>, stop: &CancellationToken) {
    loop {
        tokio::time::sleep(RETRY_MIN).await;
        loops::begin_round();
        let is_due = {
            let published = node.consensus.published();
            verification::is_due(&published.state, super::now(&published.state))
        };
        if !is_due || !node.consensus.is_leader() {
            continue;
        }
        let held = reading.lock().await;
        let result = audit_log::verify::run(node, stop).await;
        drop(held);
        if let Err(error) = result {
            warn!(error, "the verification of the audit stores was not recorded; retrying");
            tokio::time::sleep(TIMEOUT).await;
        }
    }
}

async fn write_when_due(node: &NodeContext, written: watch::Sender<Checkpoint>) {
    let (mut backoff, mut requested) = (Backoff::between(RETRY_MIN, RETRY_MAX), None);
    loop {
        tokio::time::sleep(EVERY).await;
        loops::begin_round();
        let state = node.consensus.published().state.clone();
        let is_due = node.consensus.is_leader() && checkpoint::is_due(&state, super::now(&state));
        if !is_due || state.checkpoints.requested != requested {
            backoff.reset();
            requested = state.checkpoints.requested;
        }
        drop(state);
        if !is_due || !backoff.is_due(Instant::now()) {
            continue;
        }
        match write_one(node).await {
            Ok(checkpoint) => {
                backoff.reset();
                written.send_replace(checkpoint);
            }
            Err(error) => {
                let error = format!("{error:#}");
                warn!(error, "the audit checkpoint was not written; retrying");
                let pause = backoff.note(Instant::now());
                // Do not record the first failure. One failure is normal on a new leader, which may still be opening
                // its archive.
                if pause > RETRY_MIN && node.consensus.published().state.checkpoints.failure.is_none() {
                    // If this proposal fails, it is made again after the next failed attempt.
                    let _ = propose(node, CheckpointCommand::Fail { error }).await;
                }
            }
        }
    }
}

async fn write_one(node: &NodeContext) -> anyhow::Result<Checkpoint> {
    let signer = signer(node).await?;
    let opened = audit_log::store::current(node).await.map_err(|why| anyhow!(why))?;
    let in_store = || format!("store {}", opened.name);
    let writer = Writer::open(&opened.store, &signer).await.with_context(in_store)?;
    audit_log::presence::record_lost_checkpoint(node).await.map_err(|why| anyhow!(why))?;
    audit_log::chain::commit_heads(node).await.map_err(|why| anyhow!(why))?;
    // Confirm leadership before signing. Otherwise a former leader could sign a checkpoint of an outdated `State`,
    // after the new leader has already signed a newer checkpoint.
    policy::for_controller(&node.consensus).await?;
    let state = node.consensus.published().state.clone();
    let archive = node.archive.clone();
    let archive: write::Archive = Arc::new(move |shard: &str, from: u64, count: usize| {
        archive.records(shard, from, count).map_err(|error| error.to_string())
    });
    let held = checkpoint::held(&state);
    let signed = writer.write(&state, &held, archive, super::now(&state)).await;
    let signed = signed.inspect_err(|_| copy::compare_soon(node, &opened)).with_context(in_store)?;
    copy::follow(node, &opened, copy::Written::Checkpoint(signed.checkpoint.number)).await;
    let written = Written {
        number: signed.checkpoint.number,
        at: Stamp(signed.checkpoint.time_ms),
        revision: state.revision,
        hash: signed.hash,
        store: Name::parse(&opened.name)?,
        lock: opened.lock().await?,
    };
    info!(number = written.number, lock = written.lock.as_str(), "an audit checkpoint was written");
    propose(node, CheckpointCommand::Record(written)).await?;
    Ok(signed.checkpoint)
}

/// Returns the checkpoint signer. Creates the signing key if there is none.
async fn signer(node: &NodeContext) -> anyhow::Result<Signer> {
    if node.consensus.published().state.checkpoints.key.is_none() {
        let seed = node.authority.new_key_sealed(KEY_AAD)?;
        let signer = Signer::from_seed(&node.authority.open(&seed, KEY_AAD)?);
        let public = signer.map_err(|why| anyhow!(why))?.public().0;
        propose(node, CheckpointCommand::CreateKey(SigningKey { public, seed })).await?;
    }
    let key = node.consensus.published().state.checkpoints.key.clone();
    let seed = key.context("the signing key is not recorded yet")?.seed;
    Signer::from_seed(&node.authority.open(&seed, KEY_AAD)?).map_err(|why| anyhow!(why))
}

/// Removes expired records after a checkpoint. This is a separate loop, so that a slow removal does not delay the next
/// checkpoint.
async fn expire_after_each(
    node: &NodeContext,
    mut written: watch::Receiver<Checkpoint>,
    reading: &tokio::sync::Mutex<()>,
) {
    let mut next = Instant::now();
    while written.changed().await.is_ok() {
        loops::begin_round();
        let checkpoint = written.borrow_and_update().clone();
        if checkpoint.expiry.through == 0 || Instant::now() < next {
            continue;
        }
        let _held = reading.lock().await;
        match expire(node, &checkpoint).await {
            Ok(removed) => {
                info!(removed, "expired audit records were removed");
                next = Instant::now() + EXPIRE_EVERY;
            }
            Err(error) => {
                warn!(error, "expired audit records were not removed; retrying after the next checkpoint")
            }
        }
    }
}

async fn expire(node: &NodeContext, newest: &Checkpoint) -> Result<u64, String> {
    let state = node.consensus.published().state.clone();
    // A store that was removed from the registry is left as it is.
    let stores = audit_log::store::all(node, &state).into_iter().flatten();
    let stores: Vec<_> = stores.collect();
    let stores: Vec<_> =
        stores.into_iter().chain(copy::all(node, &state).await).map(|opened| opened.store).collect();
    let known = Mutex::new((Revision(0), BTreeSet::new()));
    let is_held = |shard: &str| {
        let (published, mut known) = (node.consensus.published(), known.lock());
        if known.0 != published.state.revision {
            *known = (published.state.revision, write::held_shards(&checkpoint::held(&published.state)));
        }
        // Only the leader is sure to know the newest legal holds. If this node is no longer the leader, treat every
        // shard as held, so that nothing is removed.
        !node.consensus.is_leader() || known.1.contains(shard)
    };
    let removed = reeve_audit::expire::run(&stores, newest, &is_held).await;
    removed.map_err(|error| error.to_string())
}

async fn propose(node: &NodeContext, command: CheckpointCommand) -> anyhow::Result<()> {
    let permit = policy::for_controller(&node.consensus).await?;
    policy::propose(node, permit, Command::Checkpoint(command), TIMEOUT).await?.outcome?;
    Ok(())
}
