//! Tests the renewal of the issuing CA, and the stages of a CA rotation.

use reeve_domain::access::principal::Validity;
use reeve_domain::access::role::Role;
use reeve_domain::cluster::ca::{self, CaCommand, Gate, Hierarchy, Renew};
use reeve_domain::{Actor, Command, Refusal, Revision, Stamp};

use crate::backup::fixture::assert_refused;
use crate::fixture::{TestCluster, sealed};

const GATE: Gate = Gate { settle_ms: 60_000, force: false };
const FORCE: Gate = Gate { force: true, ..GATE };

fn start() -> CaCommand {
    CaCommand::Start(Hierarchy {
        root_pem: "+new".into(),
        root_key: Some(sealed("new root")),
        issuing_chain_pem: "new chain".into(),
        issuing_key: sealed("new issuing"),
    })
}

fn renew(replaces: &str, keep: bool) -> CaCommand {
    CaCommand::Renew(Renew {
        replaces_pem: replaces.into(),
        issuing_chain_pem: "renewed".into(),
        issuing_key: sealed("renewed"),
        root_key: keep.then(|| sealed("root")),
    })
}

/// One command of each kind. If they are sent in this order, the first is refused and the others are accepted.
pub fn commands() -> Vec<(&'static str, Command)> {
    let orders = [
        ("Ca.Finish", CaCommand::Finish(GATE)),
        ("Ca.Renew", renew("chain", true)),
        ("Ca.Start", start()),
        ("Ca.Confirm", CaCommand::Confirm(Revision(1))),
        ("Ca.Switch", CaCommand::Switch(FORCE)),
        ("Ca.Revert", CaCommand::Revert(GATE)),
    ];
    orders.map(|(name, command)| (name, Command::Ca(command))).into()
}

fn send(world: &mut TestCluster, command: CaCommand) -> Result<(), Refusal> {
    world.propose(Command::Ca(command)).outcome.map(drop)
}

fn behind(world: &TestCluster) -> Vec<String> {
    ca::behind(&world.state, Stamp(world.now)).iter().map(ToString::to_string).collect()
}

fn confirm(world: &mut TestCluster, id: &str, stage: Revision) {
    let applied = world.propose_as(Actor::Principal(id.to_owned()), Command::Ca(CaCommand::Confirm(stage)));
    applied.outcome.unwrap();
}

fn catch_up(world: &mut TestCluster) {
    let stage = world.state.ca.roots_changed;
    for id in behind(world) {
        confirm(world, &id, stage);
    }
}

/// Returns the PEM of the trusted roots and the PEM of the issuing CA's chain.
fn trust(world: &TestCluster) -> (&str, &str) {
    (&world.state.cluster.root_ca_pem, &world.state.cluster.issuing_chain_pem)
}

#[test]
fn a_renewal_replaces_only_the_issuing_ca_that_it_names() {
    let mut world = TestCluster::with_regions(&["vn"]);
    send(&mut world, renew("chain", true)).unwrap();
    assert_refused(send(&mut world, renew("chain", false)), "just been replaced");
    send(&mut world, renew("renewed", false)).unwrap();
    assert_eq!(trust(&world), ("root", "renewed"));
    assert_eq!(world.state.ca.root_key, Some(sealed("root")));
    assert_eq!(world.state.ca.roots_changed, Revision(0));
}

#[test]
fn each_step_of_a_rotation_waits_until_no_principal_would_lose_access() {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    assert_refused(send(&mut world, CaCommand::Switch(FORCE)), "no rotation");
    send(&mut world, start()).unwrap();
    assert_eq!(trust(&world), ("root+new", "chain"));
    assert_refused(send(&mut world, start()), "in progress");
    assert_refused(send(&mut world, CaCommand::Finish(FORCE)), "does not issue");
    assert_refused(send(&mut world, CaCommand::Switch(GATE)), "1 more");
    let trusting = world.state.ca.roots_changed;
    catch_up(&mut world);
    assert_refused(send(&mut world, CaCommand::Switch(GATE)), "retry in");
    world.mint("00000000beef", Role::Service, "lab", None).outcome.unwrap();
    assert_refused(send(&mut world, CaCommand::Switch(GATE)), "join token for lab");
    world.now += 600_001;
    send(&mut world, CaCommand::Switch(GATE)).unwrap();
    assert_eq!(trust(&world), ("+newroot", "new chain"));
    assert_eq!(world.state.cluster.issuing_key, Some(sealed("new issuing")));
    assert_refused(send(&mut world, CaCommand::Switch(FORCE)), "issues already");

    // A confirmation of the previous stage does not count. A principal with an expired certificate is not waited for.
    let (vn, eu) = ("spiffe://hospital/agent/vn-1", "spiffe://hospital/agent/eu-1");
    confirm(&mut world, vn, trusting);
    let expired = Validity { issued: Stamp(0), expires: Stamp(1) };
    world.state.certificates.insert(eu.to_owned(), expired);
    assert!(behind(&world).contains(&vn.to_owned()) && !behind(&world).contains(&eu.to_owned()));
    assert_refused(send(&mut world, CaCommand::Finish(GATE)), vn);
    catch_up(&mut world);
    world.now += GATE.settle_ms;
    send(&mut world, CaCommand::Finish(GATE)).unwrap();
    assert_eq!(trust(&world), ("+new", "new chain"));
    let ca = &world.state.ca;
    assert_eq!((&ca.root_key, ca.retired_roots_pem.as_str()), (&Some(sealed("new root")), "root"));
    assert!(behind(&world).is_empty());
    assert_refused(send(&mut world, CaCommand::Revert(FORCE)), "no rotation");
}

#[test]
fn a_revert_restores_the_old_ca_at_once_and_drops_the_new_root_last() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let before = world.state.cluster.clone();
    send(&mut world, start()).unwrap();
    send(&mut world, CaCommand::Revert(GATE)).unwrap();
    assert_eq!((&world.state.cluster, world.state.ca.retired_roots_pem.as_str()), (&before, ""));

    send(&mut world, start()).unwrap();
    for _ in 0..2 {
        send(&mut world, CaCommand::Switch(FORCE)).unwrap();
        send(&mut world, CaCommand::Revert(GATE)).unwrap();
        assert_eq!(trust(&world), ("root+new", "chain"));
    }
    assert_refused(send(&mut world, CaCommand::Revert(GATE)), "would cut off");
    send(&mut world, CaCommand::Revert(FORCE)).unwrap();
    assert_eq!((&world.state.cluster, &world.state.ca.root_key), (&before, &None));
    assert_eq!(world.state.ca.retired_roots_pem, "+new");
}

#[test]
fn a_step_has_a_consequence_until_everyone_has_caught_up_and_the_stage_has_settled() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let found = |world: &TestCluster, command: CaCommand| {
        ca::consequence(&world.state, Stamp(world.now), &command)
            .map(|one| one.description)
            .unwrap_or_default()
    };
    send(&mut world, start()).unwrap();
    assert!(found(&world, CaCommand::Switch(FORCE)).contains("agent/vn-1"));
    assert_eq!(found(&world, CaCommand::Revert(GATE)), "");
    catch_up(&mut world);
    assert!(found(&world, CaCommand::Switch(GATE)).contains("s more"));
    world.now += GATE.settle_ms;
    assert_eq!(found(&world, CaCommand::Switch(GATE)), "");
}
