//! Tests of audit checkpoints: their schedule, their settings, their signing key, and legal holds on audit records.

use reeve_domain::audit::checkpoint::{self, CheckpointCommand, KEY_AAD, Lock, SigningKey, Written};
use reeve_domain::backup::{self, policy};
use reeve_domain::cluster::keys::rewrap;
use reeve_domain::{Command, Refusal, Revision, Stamp};

use crate::backup::fixture::{DAY, HOUR, assert_refused, cluster, tenant};
use crate::fixture::{TestCluster, name, sealed};

fn configure(retention_days: Option<u32>, every_ms: Option<u64>) -> CheckpointCommand {
    CheckpointCommand::Configure { retention_days, every_ms, stores: Default::default() }
}

fn key(byte: u8) -> CheckpointCommand {
    CheckpointCommand::CreateKey(SigningKey { public: [byte; 32], seed: sealed(KEY_AAD) })
}

fn record(number: u64, at: u64, revision: Revision) -> CheckpointCommand {
    CheckpointCommand::Record(Written {
        number,
        at: Stamp(at),
        revision,
        hash: [9; 32],
        store: name("vn"),
        lock: Lock::Locked,
    })
}

fn fail(error: &str) -> CheckpointCommand {
    CheckpointCommand::Fail { error: error.into() }
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let orders = [
        ("Checkpoint.Configure", configure(Some(3_653), Some(60_000))),
        ("Checkpoint.Request", CheckpointCommand::Request),
        ("Checkpoint.CreateKey", key(1)),
        ("Checkpoint.Record", record(1, 5_000, Revision(7))),
        ("Checkpoint.Fail", fail("the store is full")),
    ];
    orders.map(|(name, command)| (name, Command::Checkpoint(command))).into()
}

/// Sends a command, and returns whether it made an audit record.
fn send(world: &mut TestCluster, command: CheckpointCommand) -> Result<bool, Refusal> {
    let applied = world.propose(Command::Checkpoint(command));
    applied.outcome.map(|_| applied.record.is_some())
}

fn write(world: &mut TestCluster, number: u64) {
    let order = record(number, world.now, world.state.revision);
    assert!(send(world, order).unwrap());
}

/// Advances time by `ms`. Returns whether a checkpoint is due, and whether it is overdue.
fn after(world: &mut TestCluster, ms: u64) -> (bool, bool) {
    world.now += ms;
    let (state, now) = (&world.state, Stamp(world.now));
    (checkpoint::is_due(state, now), checkpoint::overdue(state, now).is_some())
}

#[test]
fn only_a_fleet_that_has_changed_gets_checkpoints() {
    let mut without_store = TestCluster::hospital();
    assert_eq!(after(&mut without_store, DAY), (false, false));
    assert_refused(send(&mut without_store, CheckpointCommand::Request), "need a backup store");

    let mut world = cluster();
    assert_eq!(world.state.checkpoints.lock(), Lock::NotChecked);
    assert_eq!(after(&mut world, HOUR - 1), (false, false));
    assert_eq!(after(&mut world, 1), (true, false));
    send(&mut world, key(1)).unwrap();
    assert_eq!(after(&mut world, HOUR), (true, true));
    write(&mut world, 1);
    assert_eq!(world.state.checkpoints.lock(), Lock::Locked);
    assert_eq!(after(&mut world, 30 * DAY), (false, false));
    world.audit(&tenant(1));
    assert_eq!(after(&mut world, 0), (true, true));

    world.state.cluster.version = 9;
    assert!(matches!(
        send(&mut world, CheckpointCommand::Request),
        Err(Refusal::ClusterVersionTooLow { .. })
    ));
}

#[test]
fn a_requested_checkpoint_stays_due_until_written_and_a_failure_is_recorded_once() {
    let mut world = cluster();
    send(&mut world, key(1)).unwrap();
    let earlier = world.state.revision;
    send(&mut world, CheckpointCommand::Request).unwrap();
    send(&mut world, record(1, 1_000, earlier)).unwrap();
    assert_eq!(after(&mut world, 0), (true, false));
    assert!(send(&mut world, fail("the store is full")).unwrap());
    assert!(!send(&mut world, fail("the store is busy")).unwrap());
    let detail = checkpoint::overdue(&world.state, Stamp(world.now));
    assert_eq!(detail.as_deref(), Some("the store is full"));
    write(&mut world, 3);
    assert_eq!(after(&mut world, DAY), (false, false));
    // A former leader reports an older checkpoint late. The report is ignored.
    assert!(!send(&mut world, record(2, 1_000, earlier)).unwrap());
}

#[test]
fn retention_is_six_years_unless_it_is_set() {
    let mut world = cluster();
    assert!(world.state.checkpoints.retention_ms() >= (6 * 365 + 2) * DAY);
    for (days, every_ms) in [(Some(0), None), (Some(40_000), None), (None, Some(999)), (None, Some(DAY + 1))]
    {
        assert_refused(send(&mut world, configure(days, every_ms)), "must be from");
    }
    assert!(!send(&mut world, configure(None, Some(HOUR))).unwrap());
    assert!(send(&mut world, configure(Some(10), None)).unwrap());
    assert!(send(&mut world, configure(None, Some(1_000))).unwrap());
    assert_eq!(world.state.checkpoints.retention_ms(), 10 * DAY);
    assert_eq!(after(&mut world, 1_000), (true, false));
}

#[test]
fn the_key_is_never_replaced_and_is_rewrapped_under_a_new_root_key() {
    let mut world = cluster();
    assert!(send(&mut world, key(1)).unwrap());
    assert!(!send(&mut world, key(2)).unwrap());
    let last = world.state.tenants.keys().next_back();
    let plan = rewrap::plan(&world.state, "k2", last, |old| Some(old.clone()));
    assert!(plan.secrets.iter().any(|one| one.sealed.parts().aad == KEY_AAD));
}

#[test]
fn a_legal_hold_protects_a_tenants_records() {
    let mut world = cluster();
    for (hold, held) in [(true, vec![tenant(2)]), (false, Vec::new())] {
        let tenant = tenant(2);
        world.backup(backup::Command::SetHold(policy::Hold { tenant, hold })).unwrap();
        assert_eq!(Vec::from_iter(checkpoint::held(&world.state)), held);
    }
}
