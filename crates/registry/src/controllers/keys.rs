//! Activates a pending key ring, encrypts the secrets in State with the current root key, and rotates the root key on
//! schedule.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use reeve_domain::cluster::keys::{self, KeysCommand, Kind, Purpose, rewrap};
use reeve_domain::{Command, State, TenantId};
use reeve_keys::{Edit, KeyProvider};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::rounds::{NodeRole, Rounds};
use crate::NodeContext;
use crate::node::loops;
use crate::policy::{self, Intent};

/// The pause between rounds. Each round re-encrypts at most one batch of secrets, so the pause leaves the nodes time
/// for reads.
const EVERY: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(10);
/// How soon to scan all secrets again if the last scan re-encrypted some. Another scan is needed because a request
/// that was in flight during the rotation may still add a secret that is encrypted with the old key.
const RESCAN_SOON: Duration = Duration::from_secs(1);
const RESCAN: Duration = Duration::from_secs(20);
const SCHEDULE_RETRY: Duration = Duration::from_secs(60);

/// The state that this leader keeps between rounds.
#[derive(Default)]
struct Progress {
    generation: u64,
    /// The last tenant that the current pass has processed.
    after: Option<TenantId>,
    has_changed: bool,
    next_pass: Option<Instant>,
    next_attempt: Option<Instant>,
}

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut progress = Progress::default();
    let mut rounds = Rounds::after_pause(EVERY, &node, &stop);
    let work = async {
        while let Some(role) = rounds.next().await {
            if role == NodeRole::Follower {
                progress = Progress::default();
            } else if let Err(error) = round(&node, &mut progress).await {
                warn!(error = format!("{error:#}"), "a change of keys is delayed; retrying");
                tokio::time::sleep(RESCAN_SOON).await;
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

async fn round(node: &NodeContext, progress: &mut Progress) -> anyhow::Result<()> {
    let published = node.consensus.published();
    let state = &published.state;
    let is_over = |wait: Option<Instant>| wait.is_none_or(|until| Instant::now() >= until);
    if let Some(pending) = &state.keys.pending {
        if keys::nodes_behind(state).next().is_none() {
            let generation = pending.generation;
            return propose(node, KeysCommand::Activate { generation }, "").await;
        }
    } else if keys::next_rotation(state).is_some_and(|due| due <= super::now(state))
        && is_over(progress.next_attempt)
    {
        progress.next_attempt = Some(Instant::now() + SCHEDULE_RETRY);
        let edit = Edit { add: vec![Kind::Root], ..Edit::default() };
        return stage(node, state, edit, "scheduled").await.context("the scheduled rotation failed");
    } else if let Some(ring) = state.keys.ring.as_ref().filter(|ring| ring.provider.is_kms_alias())
        && is_over(progress.next_attempt)
    {
        progress.next_attempt = Some(Instant::now() + SCHEDULE_RETRY);
        let edit = Edit { provider: Some(ring.provider.clone()), ..Edit::default() };
        let staged = stage(node, state, edit, "to name the KMS key by its ARN").await;
        return staged.context("the KMS key's alias was not replaced with its ARN");
    }
    let Some(ring) = &state.keys.ring else {
        return Ok(());
    };
    if progress.generation != ring.generation {
        (progress.generation, progress.after, progress.next_pass) = (ring.generation, None, None);
    }
    let has_old_keys = ring.keys.iter().filter(|key| key.kind == Kind::Root).count() > 1;
    let own = node.authority.ring();
    if !has_old_keys || !is_over(progress.next_pass) || own.ring().as_ref() != Some(ring) {
        return Ok(());
    }
    let command = rewrap::plan(state, &own.kid(), progress.after.as_ref(), |sealed| own.reseal(sealed).ok());
    let after = command.tenants.last().cloned();
    if !command.secrets.is_empty() {
        propose(node, KeysCommand::Rewrap(command), "").await?;
        progress.has_changed = true;
        crate::keys::failpoint::at("keys rewrapped");
    }
    if after.is_none() {
        let has_changed = std::mem::take(&mut progress.has_changed);
        progress.next_pass = Some(Instant::now() + if has_changed { RESCAN_SOON } else { RESCAN });
    }
    progress.after = after;
    Ok(())
}

async fn stage(node: &NodeContext, state: &State, edit: Edit, reason: &str) -> anyhow::Result<()> {
    keys::check_idle(state)?;
    let own = node.authority.ring();
    ensure!(own.ring() == state.keys.ring, "this node does not use the current key ring yet");
    let (generation, now) = (state.keys.generation + 1, super::now(state));
    let ring = loops::joined(tokio::task::spawn_blocking(move || own.next(generation, now, edit)).await)
        .context("the node is stopping")??;
    info!(generation, reason, "staging a new key ring");
    let command = KeysCommand::Stage { purpose: Purpose::Rotate, ring: Arc::new(ring) };
    propose(node, command, reason).await
}

async fn propose(node: &NodeContext, command: KeysCommand, reason: &str) -> anyhow::Result<()> {
    let permit = policy::for_controller(&node.consensus).await?;
    let intent = Intent::new(Command::Keys(command)).because(reason.to_owned());
    policy::propose(node, permit, intent, TIMEOUT).await?.outcome?;
    Ok(())
}
