//! Runs the same checks on the audit stores as `reeve audit verify`. Also compares the newest checkpoint in the stores
//! with the last checkpoint that `State` records.

use std::collections::BTreeSet;

use reeve_audit::checkpoint::Hex;
use reeve_audit::objects;
use reeve_audit::verify::{self, Report, Trust};
use reeve_domain::State;
use reeve_domain::audit::checkpoint::Lock;
use reeve_domain::audit::store::verification::{Attempt, Problems};
use reeve_domain::audit::store::{AuditStoreCommand, UsedStore, layout, regional};
use reeve_domain::values::Name;
use reeve_storage::store::StoreError;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::store::{self, AuditStore};
use crate::node::loops;
use crate::{NodeContext, controllers};

/// Verifies every audit store, and records the result. The caller must prevent the removal of expired records while
/// this runs.
pub(crate) async fn run(node: &NodeContext, stop: &CancellationToken) -> Result<(), String> {
    let (own, stop, term) = (node.clone(), stop.clone(), node.consensus.term());
    // Checking signatures and hashes is slow, so it must not run on a thread that serves requests.
    let reading = tokio::task::spawn_blocking(move || {
        let state = own.consensus.published().state.clone();
        let runtime = own.audit_log.runtime.clone();
        runtime.block_on(async {
            // Check `stop` first: polling a timer after the runtime has stopped panics.
            tokio::select! {
                biased;
                () = stop.cancelled() => None,
                attempt = attempt(&own, &state) => Some(attempt),
            }
        })
    });
    let attempt = loops::joined(reading.await).flatten();
    // Discard the result if the term has changed, because another leader may have removed expired records meanwhile.
    let attempt = attempt.filter(|_| node.consensus.term() == term);
    let attempt = attempt.ok_or("this node is no longer the leader")?;
    let problems = attempt.problems.as_ref().map_or(0, |problems| problems.count);
    info!(problems, error = attempt.error, "the audit stores were read");
    super::propose(node, AuditStoreCommand::Verified(attempt)).await
}

async fn attempt(node: &NodeContext, state: &State) -> Attempt {
    let (mut attempt, mut stores, mut down) = (Attempt::default(), Vec::new(), Vec::new());
    // Skip stores that were removed from the registry. Their records count as missing.
    let registered = regional::all(state).into_iter().filter(|used| used.find(state).is_some());
    for used in registered.rev() {
        match reach(node, state, used).await {
            Ok((opened, lock)) => {
                attempt.locks.insert(used.name.clone(), lock);
                stores.push(opened.store);
            }
            Err(why) => {
                attempt.error = Some(why);
                down.push(used.url.as_str());
            }
        }
    }
    let is_down = |used: &UsedStore| down.contains(&used.url.as_str());
    if state.audit_store.used.iter().any(is_down) {
        return attempt;
    }
    let is_readable = |member: &&Name| {
        let holding = regional::holding(state, regional::region_of_member(state, member));
        !holding.into_iter().any(is_down)
    };
    let readable = state.audit_store.members.keys().filter(is_readable);
    let readable: BTreeSet<String> = readable.map(ToString::to_string).collect();
    let trust = Trust {
        keys: state.checkpoints.key.iter().map(|key| Hex(key.public)).collect(),
        members: (!down.is_empty()).then_some(readable),
        ..Trust::default()
    };
    match verify::stores(&stores, &trust, controllers::now(state)).await {
        Ok(report) => attempt.problems = Problems::of(&details(state, report)),
        Err(error) => attempt.error = Some(format!("an audit store could not be read: {error}")),
    }
    attempt
}

/// Opens a store, and reads an object to check that the store is reachable. Opening a bucket does not by itself send a
/// request.
async fn reach(node: &NodeContext, state: &State, used: &UsedStore) -> Result<(AuditStore, Lock), String> {
    let opened = store::open_used(node, state, used)?;
    let failed = |error: StoreError| format!("store {}: {error}", used.name);
    objects::read(&opened.store, layout::MARKER).await.map_err(failed)?;
    let lock = opened.lock().await.map_err(failed)?;
    Ok((opened, lock))
}

/// Lists the problems in `report`. Adds a problem if the store lacks the last checkpoint that `State` records. This
/// extra check is needed because a store that has lost everything after some checkpoint still passes verification.
fn details(state: &State, report: Report) -> Vec<String> {
    let newest = report.newest.map(|newest| (newest.checkpoint.number, newest.hash));
    let lost = state.checkpoints.last.as_ref().filter(|last| {
        newest.is_some_and(|(number, hash)| {
            number < last.number || (number == last.number && hash != last.hash)
        })
    });
    let lost = lost.map(|last| format!("the store lacks checkpoint {}", last.number));
    report.problems.into_iter().map(|problem| problem.detail).chain(lost).collect()
}
