//! Property tests of the queue of operations, with random requests, reports, cancellations and limits.
//!
//! The tests check that no operation stays queued if it could start, that no tenant has two running operations, that
//! no limit is exceeded, and that all operations finish.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use reeve_domain::machine::operation::{Outcome, Priority, SchedulingOptions, Status};
use reeve_domain::tenant::isolation::Scan;
use reeve_domain::{Command, OperationId, TenantId};

use crate::fixture::TestCluster;

#[derive(Clone, Debug)]
enum QueueAction {
    Create(u64),
    Scan { tenant: usize, queue: bool, priority: u8 },
    Delete { tenant: usize, queue: bool },
    Report { nth: usize, outcome: Outcome },
    Cancel { nth: usize },
    Limit { server: u32, region: u32 },
}

fn act() -> impl Strategy<Value = QueueAction> {
    let outcome =
        prop_oneof![8 => Just(Outcome::Done), 1 => Just(Outcome::Failed), 1 => Just(Outcome::Retry)];
    prop_oneof![
        3 => (1..7u64).prop_map(QueueAction::Create),
        4 => (0..7usize, any::<bool>(), 0..3u8)
            .prop_map(|(tenant, queue, priority)| QueueAction::Scan { tenant, queue, priority }),
        1 => (0..7usize, any::<bool>()).prop_map(|(tenant, queue)| QueueAction::Delete { tenant, queue }),
        12 => (0..9usize, outcome).prop_map(|(nth, outcome)| QueueAction::Report { nth, outcome }),
        1 => (0..9usize).prop_map(|nth| QueueAction::Cancel { nth }),
        1 => (1..4u32, 1..5u32).prop_map(|(server, region)| QueueAction::Limit { server, region }),
    ]
}

fn play(world: &mut TestCluster, act: &QueueAction, serial: u64) {
    let tenants: Vec<TenantId> = world.state.tenants.keys().cloned().collect();
    let open: Vec<OperationId> = world.state.open_operations().map(|o| o.id.clone()).collect();
    let tenant = |nth: usize| tenants.get(nth % tenants.len().max(1)).cloned();
    let operation = |nth: usize| open.get(nth % open.len().max(1)).cloned();
    match act {
        QueueAction::Create(n) => {
            let region = ["vn", "eu"][(*n % 2) as usize];
            world.create(serial, &format!("ward-{n}"), region, None);
        }
        QueueAction::Scan { tenant: nth, queue, priority } => {
            let Some(tenant) = tenant(*nth) else { return };
            let priority = [Priority::Urgent, Priority::Normal, Priority::Background][*priority as usize];
            world.propose(Command::ScanTenant(Scan {
                tenant,
                operation: OperationId::from_random(serial),
                turn: SchedulingOptions { queue: *queue, priority },
            }));
        }
        QueueAction::Delete { tenant: nth, queue } => {
            let Some(tenant) = tenant(*nth) else { return };
            let confirm = world.state.tenants[&tenant].slug.to_string();
            world.propose(Command::DeleteTenant(reeve_domain::tenant::Delete {
                tenant,
                operation: OperationId::from_random(serial),
                drop_slots: false,
                etag: String::new(),
                confirm,
                turn: SchedulingOptions { queue: *queue, priority: Priority::Normal },
                skip_backup: false,
                skip_drill: false,
            }));
        }
        QueueAction::Report { nth, outcome } => {
            let Some(operation) = operation(*nth) else { return };
            world.report(&operation, *outcome);
        }
        QueueAction::Cancel { nth } => {
            let Some(operation) = operation(*nth) else { return };
            world.cancel(&operation);
        }
        QueueAction::Limit { server, region } => {
            world.limit(*server, *region);
        }
    }
}

/// Checks that no queued operation could start, and that no tenant has two running operations. Returns the number of
/// running operations on each server.
fn check(world: &TestCluster) -> BTreeMap<String, u32> {
    let state = &world.state;
    let queued: BTreeSet<OperationId> = state.queued.iter().map(|(_, _, id)| id.clone()).collect();
    let open = || state.open_operations();
    let waiting: BTreeSet<OperationId> =
        open().filter(|o| o.status == Status::Queued).map(|o| o.id.clone()).collect();
    assert_eq!(queued, waiting);
    let mut at_work: BTreeMap<&TenantId, usize> = BTreeMap::new();
    let mut servers: BTreeMap<String, u32> = BTreeMap::new();
    for operation in open().filter(|o| o.open_step().is_some()) {
        *at_work.entry(&operation.tenant).or_default() += 1;
        let group = &state.tenants[&operation.tenant].placement.group;
        *servers.entry(group.to_string()).or_default() += 1;
        assert_eq!(state.tenants[&operation.tenant].operation.as_ref(), Some(&operation.id));
    }
    assert!(at_work.values().all(|count| *count == 1), "{at_work:?}");
    for operation in open().filter(|o| o.status == Status::Queued) {
        let tenant = state.tenants.get(&operation.tenant).expect("a queued operation's tenant exists");
        assert!(
            tenant.operation.is_some(),
            "{} is queued, but no operation has locked its tenant",
            operation.id
        );
        assert!(operation.steps.iter().all(|s| s.started.is_none()), "a queued operation has started a step");
        if tenant.operation.as_ref() == Some(&operation.id) {
            let limits = state.cluster.operation_limits();
            let here = servers.get(tenant.placement.group.as_str()).copied().unwrap_or_default();
            // Each region has one server here, so the lower of the two limits applies.
            assert!(
                here >= limits.per_server.min(limits.per_region),
                "{} is queued although it could start",
                operation.id
            );
        }
    }
    servers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn operations_start_as_soon_as_they_can_and_all_finish(acts in vec(act(), 1..120)) {
        let mut world = TestCluster::with_regions(&["vn", "eu"]);
        world.limit(2, 2);
        let mut before = BTreeMap::new();
        for (serial, act) in (100..).zip(&acts) {
            // Every second log entry has the same timestamp as the previous entry.
            world.now += serial % 2;
            play(&mut world, act, serial);
            let now = check(&world);
            let most = world.state.cluster.operation_limits();
            // Cancelling a stuck operation restarts it as a rollback, even if that exceeds the limit.
            let again = u32::from(matches!(act, QueueAction::Cancel { .. }));
            let most = most.per_server.min(most.per_region) + again;
            for (server, count) in &now {
                let was = before.get(server).copied().unwrap_or_default();
                prop_assert!(*count <= most.max(was + again), "{server}: {count} running, {was} before, limit {most}");
            }
            before = now;
        }
        for _ in 0..2_000 {
            let next = world.state.open_operations().find(|o| o.open_step().is_some()).map(|o| o.id.clone());
            let Some(next) = next else { break };
            world.report(&next, Outcome::Done);
            check(&world);
        }
        let left: Vec<_> = world.state.open_operations().map(|o| (o.id.clone(), o.status)).collect();
        // All operations must have finished, unless an operation is stuck. A stuck operation also blocks the queued
        // operations of its tenant.
        let stuck = world.state.open_operations().any(|o| o.status == Status::Stuck);
        prop_assert!(left.is_empty() || stuck, "{left:?}");
    }
}
