//! Finds out the role of an agent that is new or has lost its state. PostgreSQL accepts no write until the role is
//! known.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use reeve_client::grpc::Api;
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::{MemberRole, ReplicationReport};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::saved::{Saved, Stage, Store};
use super::topology::Topology;
use super::{MemberConfig, sync};
use crate::guard;
use crate::installation::inherited;
use crate::members::is_configured_for_standbys;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const TRIES_AT_JOIN: usize = 5;

/// Call before an agent's first join. From then on the agent does not start PostgreSQL until it knows its group.
pub async fn expect_group(agent_dir: &Path) -> anyhow::Result<()> {
    let store = Store::open(agent_dir)?;
    let saved = store.update(|saved| saved.is_undecided = true).await;
    saved.with_context(|| format!("cannot write to {}", agent_dir.display()))
}

/// Fetches and saves the agent's role, so that the agent can start for the first time even if the registry is down.
/// Call after the join. If the registry does not answer this call, the agent asks again when it starts.
pub async fn learn_group(agent_dir: &Path, name: &str, api: &Api) -> anyhow::Result<()> {
    let store = Store::open(agent_dir)?;
    for _ in 0..TRIES_AT_JOIN {
        if !store.get().is_undecided || ask(&store, name, api).await.is_ok() {
            break;
        }
        sleep(PAUSE_MIN).await;
    }
    Ok(())
}

/// Asks the registry for this member's role if necessary, and returns once the saved topology can be trusted.
pub(super) async fn decide(
    store: &Store,
    config: &MemberConfig,
    data_dir: &Path,
    api: &Api,
) -> io::Result<()> {
    let name = &config.name;
    let is_standby = data_dir.join("standby.signal").exists();
    if is_lost(&store.get(), &config.agent_dir, data_dir) {
        warn!("replication.json is missing or outdated; asking the registry for this member's role");
        let forget = move |saved: &mut Saved| {
            (saved.is_undecided, saved.has_had_standbys) = (true, true);
            saved.stage = if is_standby { Stage::Passive } else { Stage::Open };
        };
        store.update(forget).await?;
    }
    // Without the claim, the agent would treat every database of a taken-over server as Reeve's.
    if inherited::has_layer(data_dir) && store.get().topology.claim.is_none() {
        store.update(|saved| saved.is_undecided = true).await?;
    }
    let saved = store.get();
    // This agent may have joined under an earlier release, which did not save a role. So ask the registry once. If
    // the registry is unreachable, assume that this is the group's only member, as the earlier release did.
    if !saved.is_undecided && saved.topology.is_single_member() && !data_dir.join("PG_VERSION").exists() {
        let _ = ask(store, name, api).await;
    }
    let mut backoff = Backoff::between(PAUSE_MIN, PAUSE_MAX);
    while store.get().is_undecided {
        if let Err(error) = ask(store, name, api).await {
            if !is_standby && is_configured_for_standbys(data_dir) {
                // Stop a primary that had standbys: it may have been replaced, and its lease state is unknown.
                guard::kill_postgres(data_dir).await?;
            }
            warn!(%error, "PostgreSQL accepts no write until the registry reports this member's role");
            sleep(backoff.note(Instant::now())).await;
        }
    }
    Ok(())
}

/// Whether the saved state was lost. It counts as lost if it describes a group's only member, although other files
/// show that the group had standbys.
fn is_lost(saved: &Saved, agent_dir: &Path, data_dir: &Path) -> bool {
    saved.topology.is_single_member()
        && (is_configured_for_standbys(data_dir) || (!saved.has_had_standbys && guard::has_run(agent_dir)))
}

async fn ask(store: &Store, name: &str, api: &Api) -> anyhow::Result<()> {
    // This report has epoch 0. No group is at that epoch, so the registry bases no decision on the report.
    let report = ReplicationReport {
        role: MemberRole::Stopped as i32,
        peers: store.get().topology.peer_names(),
        ..ReplicationReport::default()
    };
    let topology = match sync::call(api, report, sync::CALL_TIMEOUT_MAX).await {
        Ok(answer) => {
            Topology::parse(answer.topology.unwrap_or_default(), name).map_err(anyhow::Error::msg)?
        }
        Err(status) => anyhow::bail!("{}", status.message()),
    };
    let decide = |saved: &mut Saved| {
        saved.is_undecided = false;
        if topology.epoch >= saved.topology.epoch {
            saved.topology = topology;
        }
    };
    Ok(store.update(decide).await?)
}
