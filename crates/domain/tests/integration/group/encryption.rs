//! Tests that placement, moves, restores and new standbys obey a requirement of encryption at rest.

use reeve_domain::access::principal::JoinKind;
use reeve_domain::backup;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Point};
use reeve_domain::group::encryption::{self, EncryptionCommand, Folder, Report, Status, Subject};
use reeve_domain::group::{Facts, ReportMember};
use reeve_domain::monitoring::alert;
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::tenant::Create;
use reeve_domain::values::Slug;
use reeve_domain::{Command, Refusal};

use crate::backup::fixture::{announce, assert_refused, cluster, identity, tenant};
use crate::fixture::{TestCluster, name};

fn report(data: Status, wal: Status) -> Report {
    let folder = |status| Folder { status, detail: "dm-0".into() };
    Report { data: folder(data), wal: folder(wal), scratch: folder(data) }
}

fn attest(member: &str, evidence: Option<&str>) -> Command {
    Command::Encryption(EncryptionCommand::Attest {
        member: name(member),
        evidence: evidence.map(str::to_owned),
    })
}

fn require(subject: Subject, required: bool, force: bool) -> Command {
    Command::Encryption(EncryptionCommand::Require { subject, required, force })
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let facts = Facts {
        encryption: Some(Report {
            scratch: Folder { status: Status::NotChecked, detail: "loop0".into() },
            ..report(Status::Encrypted, Status::NotEncrypted)
        }),
        ..Facts::default()
    };
    let create = Create { encrypted: true, ..TestCluster::default().order(70, "vault", "vn", None) };
    vec![
        ("Encryption.Attest", attest("eu-1", Some("vol-1"))),
        ("Encryption.Require", require(Subject::Region(name("eu")), false, false)),
        ("Encryption.Require.Tenant", require(Subject::Tenant(tenant(1)), false, true)),
        ("ReportMember.encryption", Command::ReportMember(ReportMember { agent: name("vn-1"), facts })),
        ("CreateTenant.encrypted", Command::CreateTenant(create)),
    ]
}

fn send(world: &mut TestCluster, command: Command) -> Result<(), Refusal> {
    world.propose(command).outcome.map(drop)
}

fn detect(world: &mut TestCluster, agent: &str, data: Status, wal: Status) {
    let agent = name(agent);
    let members = &world.state.group_of_agent(&agent).unwrap().members;
    let mut facts = members.iter().find(|m| m.name == agent).unwrap().facts.clone();
    facts.encryption = Some(report(data, wal));
    send(world, Command::ReportMember(ReportMember { agent, facts })).unwrap();
}

fn status(world: &TestCluster, group: &str) -> Status {
    encryption::status(&world.state, &world.state.groups[&name(group)].members[0])
}

fn create(world: &mut TestCluster, number: u64, encrypted: bool) -> Result<String, Refusal> {
    let command = Create { encrypted, ..world.order(number, &format!("new-{number}"), "vn", None) };
    send(world, Command::CreateTenant(command))?;
    Ok(world.state.tenants[&tenant(number)].placement.group.to_string())
}

/// A cluster with tenants 1 and 2 on the group vn-1, and no tenants on the group vn-2.
fn two_groups() -> TestCluster {
    let mut world = cluster();
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    announce(&mut world, "vn-2");
    world
}

#[test]
fn a_members_status_comes_from_its_worst_folder_or_its_attestation() {
    let mut world = cluster();
    assert_eq!(status(&world, "vn-1"), Status::NotChecked);
    detect(&mut world, "vn-1", Status::Encrypted, Status::NotEncrypted);
    assert_eq!(status(&world, "vn-1"), Status::NotEncrypted);
    let record = world.propose(attest("vn-1", Some("vol-1"))).record.unwrap();
    assert_eq!(status(&world, "vn-1"), Status::Attested);
    let audited = String::from_utf8_lossy(&record.canonical);
    assert!(audited.contains("encryption.attest") && audited.contains("vol-1"), "{audited}");
    // Enrolling again clears the attestation, because the agent may now be on another host.
    world.enrol("vn-1", "vn").outcome.unwrap();
    assert_eq!(status(&world, "vn-1"), Status::NotEncrypted);
    detect(&mut world, "vn-1", Status::Encrypted, Status::Encrypted);
    assert_eq!(status(&world, "vn-1"), Status::Encrypted);
    assert!(world.propose(attest("vn-1", None)).record.is_none());
    assert_refused(send(&mut world, attest("mars-1", Some("vol-1"))), "no group has a member");
}

#[test]
fn a_regional_requirement_restricts_placement_and_alerts_when_no_longer_met() {
    let mut world = two_groups();
    let vn = |required, force| require(Subject::Region(name("vn")), required, force);
    assert_refused(create(&mut world, 10, true), "is not checked");
    assert_refused(send(&mut world, vn(true, false)), "vn-1 is not checked");
    assert_refused(send(&mut world, require(Subject::Region(name("mars")), true, true)), "no region");
    let found = encryption::consequences(&world.state, &Subject::Region(name("vn")));
    assert!(found.len() == 1 && found[0].description.contains("vn-1 is not checked"), "{found:?}");
    send(&mut world, attest("vn-1", Some("vol-1"))).unwrap();
    assert!(encryption::consequences(&world.state, &Subject::Region(name("vn"))).is_empty());
    assert_eq!(create(&mut world, 11, true).unwrap(), "vn-1");
    send(&mut world, vn(true, false)).unwrap();
    assert_eq!(create(&mut world, 12, false).unwrap(), "vn-1");
    assert!(world.alerting(alert::Kind::EncryptionMissing).is_empty());

    send(&mut world, attest("vn-1", None)).unwrap();
    assert_eq!(world.alerting(alert::Kind::EncryptionMissing), ["vn-1"]);
    assert_refused(create(&mut world, 13, false), "encryption at rest is required");
    send(&mut world, vn(false, false)).unwrap();
    assert_eq!(create(&mut world, 14, false).unwrap(), "vn-2");
    // The alert stays open, because tenant 11 still requires encryption.
    assert_eq!(world.alerting(alert::Kind::EncryptionMissing), ["vn-1"]);
}

#[test]
fn moves_restores_clones_and_undeletes_obey_a_tenants_requirement() {
    let mut world = two_groups();
    world.back_up(1);
    let own = |force| require(Subject::Tenant(tenant(1)), true, force);
    assert_refused(send(&mut world, own(false)), "vn-1 is not checked");
    assert_refused(send(&mut world, require(Subject::Tenant(tenant(99)), true, true)), "no tenant");
    send(&mut world, own(true)).unwrap();
    let start_move = |world: &mut TestCluster| {
        world.start(|operation| {
            Relocation::Move(move_tenant::Start {
                options: None,
                measured_bytes: None,
                tenant: tenant(1),
                operation,
                to: None,
                turn: Default::default(),
                accept_differences: Accept::Nothing,
            })
        })
    };
    let clone = |number: u64| {
        backup::Command::Clone(Box::new(CloneTenant {
            original: tenant(1),
            point: Point::Latest,
            slug: Slug::parse("copy").unwrap(),
            identity: identity(number),
            accept_differences: Accept::Nothing,
        }))
    };
    assert_refused(start_move(&mut world), "vn-2 is not checked");
    assert_refused(world.start_restore(1, Point::Latest), "vn-1 is not checked");
    assert_refused(world.backup(clone(20)), "encryption at rest is required");

    detect(&mut world, "vn-2", Status::Encrypted, Status::Encrypted);
    let moving = start_move(&mut world).unwrap();
    assert!(encryption::is_required_of(&world.state, &world.state.groups[&name("vn-2")]));
    world.finish(&moving);
    assert!(world.alerting(alert::Kind::EncryptionMissing).is_empty());
    world.backup(clone(21)).unwrap();
    assert_eq!(world.state.tenants[&tenant(21)].placement.group, name("vn-2"));
    assert!(world.state.encryption.tenants.contains(&tenant(21)));

    let deleting = world.start_delete(1, true).unwrap();
    world.finish(&deleting);
    detect(&mut world, "vn-2", Status::NotEncrypted, Status::Encrypted);
    assert_refused(world.start_undelete(1, 22), "encryption at rest is required");
}

#[test]
fn a_new_standby_must_wait_only_until_its_first_report_of_encrypted_disks() {
    let mut world = cluster();
    let held = |world: &TestCluster, member: &str| {
        encryption::is_held_back(&world.state, &world.state.groups[&name("vn-1")], &name(member))
    };
    world.add_standby("vn-2", "vn");
    send(&mut world, require(Subject::Tenant(tenant(1)), true, true)).unwrap();
    let token = world.mint_standby("vn-3", "vn");
    world.redeem(&token, 9, 1, JoinKind::Agent).outcome.unwrap();
    assert!(!held(&world, "vn-2") && held(&world, "vn-3"));
    detect(&mut world, "vn-3", Status::Encrypted, Status::NotChecked);
    assert!(held(&world, "vn-3"));
    detect(&mut world, "vn-3", Status::Encrypted, Status::Encrypted);
    assert!(!held(&world, "vn-3"));
    detect(&mut world, "vn-3", Status::NotEncrypted, Status::NotEncrypted);
    assert!(!held(&world, "vn-3"));
}
