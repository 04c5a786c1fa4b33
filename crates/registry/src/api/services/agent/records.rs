//! Selects and signs the tenant and group records that an agent lacks, in revision order.
//!
//! The order gives a guarantee: if an agent holds a record, then every earlier record for that agent has been sent too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use imbl::ordmap::DiffItem;
use reeve_convert::BadField;
use reeve_convert::signed_record as signed;
use reeve_convert::time;
use reeve_domain::cluster::agent_record::{self, StatementBody};
use reeve_domain::group::Group;
use reeve_domain::tenant::profile::registered::Registered;
use reeve_domain::values::Name;
use reeve_domain::{Revision, State, Tenant, TenantId};
use reeve_pki::Credentials;
use reeve_proto::error::{self, Reason};
use reeve_proto::v1::{HeldRecord, MemberFacts, Records};
use tonic::Status;

/// The shortest pause between two scans of State for records to send. The pause lets a burst of changes be sent
/// together.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause after a scan is `PART` times the time spent on signing, up to `PAUSE_MAX`. Signing for one agent
/// therefore uses about 1/`PART` of a thread's time at most. If a tenant changes several times during the pause, only
/// its latest record is signed.
const PART: u32 = 50;
/// The maximum number of records in one message.
const BATCH_MAX: usize = 64;
/// The most records that an agent may report holding.
const HELD_MAX: usize = 50_000;

/// The records that an agent holds: those that the agent reported when it connected, and those sent to it in this
/// session.
pub(in crate::api) struct DeliveredRecords {
    group: Revision,
    tenants: BTreeMap<TenantId, Revision>,
    /// The State at the last scan.
    seen: Option<State>,
    /// Whether the agent has [`agent_record::CAPABILITY`].
    reads_registered: bool,
}

impl DeliveredRecords {
    /// Parses the agent's list of the records that it holds. A record marked `gone` is skipped: it describes a deleted
    /// object, for which no further record will be sent.
    pub(in crate::api) fn parse(held: &[HeldRecord]) -> Result<DeliveredRecords, BadField> {
        if held.len() > HELD_MAX {
            return Err(BadField::new("held_records", "must name at most 50000 records"));
        }
        let mut delivered = DeliveredRecords {
            group: Revision(0),
            tenants: BTreeMap::new(),
            seen: None,
            reads_registered: false,
        };
        for (at, record) in held.iter().enumerate().filter(|(_, record)| !record.gone) {
            let revision = Revision(record.revision);
            match record.subject.split_once('/') {
                Some(("group", _)) => delivered.group = revision,
                Some(("tenant", id)) => {
                    let id = TenantId::parse(id);
                    let bad = |_| BadField::new(format!("held_records[{at}].subject"), "must name a tenant");
                    delivered.tenants.insert(id.map_err(bad)?, revision);
                }
                _ => {
                    let field = format!("held_records[{at}].subject");
                    return Err(BadField::new(field, "must be tenant/<id> or group/<name>"));
                }
            }
        }
        Ok(delivered)
    }

    /// Notes what the agent can read. Pass the facts of its `Hello`, because those in State may still be of the
    /// release that it ran before.
    pub(in crate::api) fn for_agent(self, facts: Option<&MemberFacts>) -> DeliveredRecords {
        let mut capabilities = facts.into_iter().flat_map(|facts| &facts.steps);
        DeliveredRecords { reads_registered: capabilities.any(|one| one == agent_record::CAPABILITY), ..self }
    }

    /// Returns the records that the agent lacks, in order and in batches, and marks them as delivered.
    pub(in crate::api) fn lacking(
        &mut self,
        state: &State,
        group: &Group,
    ) -> Vec<Vec<(Revision, StatementBody)>> {
        let mut lacking = Vec::new();
        let mut all = Vec::new();
        if group.modified > self.group {
            self.group = group.modified;
            all.extend(agent_record::of_group(state, group));
        }
        for id in self.candidates(state, group) {
            // If the agent already has the record, do not build it, because building a record copies the tenant. This
            // case is common: after a reconnect, the agent already has nearly all records.
            let known = self.tenants.get(&id).zip(state.tenants.get(&id));
            if known.is_some_and(|(known, tenant)| *known >= tenant.modified) {
                continue;
            }
            let Some((revision, body)) = agent_record::of_tenant(state, &group.name, &id) else {
                continue;
            };
            if self.tenants.get(&id).is_some_and(|known| *known >= revision) {
                continue;
            }
            match &body {
                StatementBody::Gone(_) => self.tenants.remove(&id),
                StatementBody::Hosts(_) | StatementBody::Group(_) => self.tenants.insert(id, revision),
            };
            all.push((revision, if self.reads_registered { body } else { body.without_registered() }));
        }
        self.seen = Some(state.clone());
        all.sort_by_key(|(revision, _)| *revision);
        while !all.is_empty() {
            let rest = all.split_off(all.len().min(BATCH_MAX));
            lacking.push(std::mem::replace(&mut all, rest));
        }
        lacking
    }

    /// Tenants that may have changed for this agent since the last scan.
    fn candidates(&self, state: &State, group: &Group) -> BTreeSet<TenantId> {
        let Some(seen) = &self.seen else {
            let placed = state.placed.get(&group.name).into_iter().flatten();
            return placed.chain(self.tenants.keys()).cloned().collect();
        };
        let is_elsewhere = |tenant: &Tenant| tenant.placement.group != group.name;
        let changed = seen.tenants.diff(&state.tenants).filter_map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Remove(id, _) => Some(id),
            // Skip the tenants of other groups first. This check must be cheap, because every agent's session runs it
            // for every changed tenant.
            DiffItem::Update { old, new } if is_elsewhere(old.1) && is_elsewhere(new.1) => None,
            // The record is unchanged since the last scan, so it was already delivered.
            DiffItem::Update { old, new }
                if agent_record::has_same_record(old.1, new.1)
                    && seen.adoptions.get(new.0) == state.adoptions.get(new.0)
                    && Registered::of(seen, new.0) == Registered::of(state, new.0) =>
            {
                None
            }
            DiffItem::Update { new: (id, _), .. } => Some(id),
        });
        let placed = state.placed.get(&group.name);
        let ours = |id: &&TenantId| {
            self.tenants.contains_key(*id) || placed.is_some_and(|placed| placed.contains(*id))
        };
        changed.filter(ours).cloned().collect()
    }
}

/// The pause before the next scan, given how long signing took.
pub(super) fn pause(signing: Duration) -> Duration {
    (signing * PART).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Signs a batch with this node's key.
pub(super) fn sign(
    state: &State,
    agent: &Name,
    batch: Vec<(Revision, StatementBody)>,
    signer: &Credentials,
) -> Result<Records, Status> {
    let at = time::now();
    let records = batch.into_iter().map(|body| {
        let statement = agent_record::state_to(state, agent, at, body);
        signed::sign(&statement, signer).map(Into::into)
    });
    let records: Result<Vec<_>, _> = records.collect();
    let records = records.map_err(|failed| error::status(Reason::Internal, failed.to_string(), &[]))?;
    Ok(Records { records })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_limits_signing_to_its_share_of_a_thread() {
        assert_eq!(pause(Duration::ZERO), PAUSE_MIN);
        assert_eq!(pause(Duration::from_millis(20)), Duration::from_secs(1));
        assert_eq!(pause(Duration::from_secs(3)), PAUSE_MAX);
    }
}
