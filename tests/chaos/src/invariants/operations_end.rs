//! Every operation completes, rolls back or reports why it is stuck. No operation leaves an orphaned database or role.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{ListOperationsRequest, ListTenantsRequest};
use reeve_local::{Fleet, tenants, until};

use super::Mutant;
use crate::history::History;

const TIMEOUT: Duration = Duration::from_secs(90);

/// The operations, the registry's tenants, and the tenants' objects in PostgreSQL.
#[derive(Clone, Debug)]
pub struct Observation {
    pub operations: Vec<OperationStatus>,
    /// The tenants in the registry.
    pub tenants: BTreeSet<String>,
    /// The ids of the tenants that have a database or a role in PostgreSQL.
    pub things: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub struct OperationStatus {
    pub id: String,
    pub state: State,
    pub waits_for: String,
}

pub const MUTANTS: &[Mutant<Observation>] = &[
    ("an operation still runs", |seen| set_last(seen, State::Running)),
    ("an operation is stuck without a reason", |seen| set_last(seen, State::Stuck)),
    ("a database or role was left behind", |seen| {
        seen.things.insert("t_ffffffffffff".to_owned());
    }),
    ("a tenant in the registry has no database", |seen| {
        seen.things.pop_first();
    }),
    ("an acknowledged operation is missing", |seen| seen.operations.clear()),
];

fn set_last(seen: &mut Observation, state: State) {
    if let Some(last) = seen.operations.last_mut() {
        *last = OperationStatus { id: last.id.clone(), state, waits_for: String::new() };
    }
}

/// Waits until no operation is running, and then reads the operations, the tenants and their objects in PostgreSQL.
pub async fn observe(fleet: &Fleet) -> Result<Observation> {
    let operations = until("all operations to end", TIMEOUT, async || {
        let request = ListOperationsRequest { page_size: 1000, ..Default::default() };
        let listed = fleet.api().operations().list_operations(request).await?.into_inner().operations;
        Ok(listed.iter().all(tenants::has_ended).then_some(listed))
    })
    .await?;
    let ended = |operation: &reeve_client::v1::Operation| OperationStatus {
        id: operation.id.clone(),
        state: operation.state(),
        waits_for: format!("{}{}", operation.waits_for, operation.detail),
    };
    let request = ListTenantsRequest { page_size: 1000, ..Default::default() };
    let listed = fleet.api().tenants().list_tenants(request).await?.into_inner().tenants;
    let mut things = BTreeSet::new();
    for agent in fleet.agents() {
        let found = agent.postgres().ask("postgres", THINGS).await?;
        things.extend(found.lines().map(str::to_owned));
    }
    Ok(Observation {
        operations: operations.iter().map(ended).collect(),
        tenants: listed.into_iter().map(|tenant| tenant.id).collect(),
        things,
    })
}

/// Lists the ids of the tenants that have a database or a role in a PostgreSQL instance.
const THINGS: &str = "SELECT DISTINCT substr(name, 1, 14) FROM (
    SELECT datname::text AS name FROM pg_database UNION ALL SELECT rolname::text FROM pg_roles
) AS named WHERE name ~ '^t_[0-9a-f]{12}'";

pub fn verify(history: &History, seen: &Observation) -> Result<()> {
    for (call, _, operation) in history.acked().filter(|(_, _, operation)| !operation.is_empty()) {
        let found = seen.operations.iter().find(|ended| ended.id == operation);
        let ended = found.with_context(|| format!("{operation} of {} is not known", call.slug))?;
        let is_over = matches!(ended.state, State::Done | State::Undone);
        let waits = ended.state == State::Stuck && !ended.waits_for.is_empty();
        ensure!(is_over || waits, "{operation} of {} is {:?}", call.slug, ended.state);
    }
    for ended in &seen.operations {
        let says_why = ended.state != State::Stuck || !ended.waits_for.is_empty();
        ensure!(ended.state != State::Running && ended.state != State::Undoing && says_why, "{ended:?}");
    }
    let orphans: Vec<_> = seen.things.difference(&seen.tenants).collect();
    ensure!(orphans.is_empty(), "tenants {orphans:?} have objects in PostgreSQL but are not in the registry");
    let missing: Vec<_> = seen.tenants.difference(&seen.things).collect();
    ensure!(missing.is_empty(), "tenants {missing:?} are in the registry but have no objects in PostgreSQL");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Outcome, TenantAction};

    #[test]
    fn clean_end_passes_and_every_mutant_is_detected() {
        let (tenant, operation) = ("t_0123456789ab".to_owned(), "op_0123456789abcdef".to_owned());
        let seen = Observation {
            operations: vec![OperationStatus {
                id: operation.clone(),
                state: State::Done,
                waits_for: String::new(),
            }],
            tenants: [tenant.clone()].into(),
            things: [tenant.clone()].into(),
        };
        let call = Call {
            wanted: TenantAction::Create,
            slug: "a".into(),
            request_id: "r".into(),
            outcome: Outcome::Acked { tenant, operation },
        };
        let history = History { calls: vec![call], ..History::default() };
        super::super::hold("operations_end", &history, &seen, verify, MUTANTS).unwrap();
    }
}
