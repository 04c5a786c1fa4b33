//! Computes how far a restore raises revisions, epochs, placement numbers and node ids. This increase is called the
//! bump. Also checks that no number comes too close to overflowing.

use crate::cluster::agent_record::{Statement, StatementBody};
use crate::cluster::registry_restore::{REVISION_BUMP_MIN, REVISIONS_PER_NODE};
use crate::ids::Stamp;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;

/// The highest value that any of these numbers may reach. This limit allows a few hundred restores, even if an
/// agent's record causes the largest possible bump each time.
const NUMBER_MAX: u64 = 1 << 60;

/// The size of the bump, which is the sum of three terms:
///
/// - a fixed minimum;
/// - the number of revisions by which the agents' records are ahead of the snapshot;
/// - one revision per millisecond since the snapshot.
///
/// The last term grows with time, so a second restore of the same snapshot skips the revisions that the first restore
/// has used.
///
/// Refuses if a record has an impossible number, or if the bump would take a number past `NUMBER_MAX`.
pub(super) fn revision_bump(state: &State, at: Stamp, statements: &[Statement]) -> Result<u64, Refusal> {
    statements.iter().try_for_each(believable)?;
    let seen = statements.iter().map(|statements| statements.revision).max().unwrap_or_default();
    let ahead = seen.0.saturating_sub(state.revision.0);
    let revision_bump = sum("clock", REVISION_BUMP_MIN, at.millis_since(state.clock))?;
    let revision_bump = sum("revision", revision_bump, ahead)?;

    // Each decision of the restore takes one revision. There is at most one decision per tenant, group and record.
    let verdicts = (state.tenants.len() + state.groups.len() + statements.len()) as u64;
    sum("revision", sum("revision", state.revision.0, revision_bump)?, verdicts)?;
    sum("node id", state.next_node.0, revision_bump / REVISIONS_PER_NODE)?;
    for group in state.groups.values() {
        sum("epoch", group.epoch.0, revision_bump)?;
    }
    for tenant in state.tenants.values() {
        sum("placement number", tenant.placement.number.0, revision_bump)?;
    }
    for statement in statements {
        match &statement.body {
            StatementBody::Group(hosting) => sum("epoch", hosting.group.epoch.0, revision_bump)?,
            StatementBody::Hosts(hosted) => {
                sum("placement number", hosted.placement.number.0, revision_bump)?
            }
            StatementBody::Gone(_) => 0,
        };
    }
    Ok(revision_bump)
}

fn believable(statement: &Statement) -> Result<(), Refusal> {
    statement.check().map_err(|absurd| {
        let (subject, agent) = (statement.body.subject(), &statement.agent);
        Refusal::field(
            "records",
            format!("agent {agent}'s record of {subject} is invalid: {absurd}; leave it out"),
        )
    })
}

fn sum(what: &str, number: u64, revision_bump: u64) -> Result<u64, Refusal> {
    let sum = number.checked_add(revision_bump).filter(|sum| *sum <= NUMBER_MAX);
    sum.ok_or_else(|| {
        let why = format!(
            "its {what} {number} would be raised by {revision_bump}, beyond the maximum of {NUMBER_MAX}; check this machine's clock, or use an older copy"
        );
        Refusal::field("snapshot", why)
    })
}
