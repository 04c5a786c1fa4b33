//! Tests that a check in the compliance report passes only if there is evidence for it.

use reeve_domain::audit;
use reeve_domain::audit::checkpoint::{self, Lock};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Point};
use reeve_domain::backup::{self, policy};
use reeve_domain::compliance::Outcome::{Failed, NotChecked, Passed};
use reeve_domain::compliance::data_access::{self, AccessLog};
use reeve_domain::compliance::{self, Check, Observed, Outcome, TenantReport};
use reeve_domain::group::encryption::{EncryptionCommand, Folder, Report, Status};
use reeve_domain::machine::operation::Goal;
use reeve_domain::monitoring::alert;
use reeve_domain::monitoring::health::{AgeLimits, DatabaseMeasurements};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_domain::tenant::lineage::Family;
use reeve_domain::values::Slug;
use reeve_domain::{Actor, Command, Stamp, TenantId};

use crate::backup::fixture::{DAY, announce, cluster, identity, tenant};
use crate::fixture::{TestCluster, name};
use crate::tenant::lineage::family;

/// Returns the compliance report for tenant 1. If `is_observed`, the agent has just checked that tenant.
pub fn report<'a>(
    world: &'a TestCluster,
    is_observed: bool,
    access: &AccessLog,
    family: &Family,
) -> TenantReport<'a> {
    let now = Stamp(world.now);
    let mut liveness = world.liveness_of(if is_observed { &["vn-1"] } else { &[] });
    liveness.agents.values_mut().for_each(|agent| agent.audited = Some(now));
    let measurements = DatabaseMeasurements {
        at: now,
        tried: Some(now),
        audited: Some(now),
        ..DatabaseMeasurements::default()
    };
    let seen = Observed {
        liveness: &liveness,
        measurements: is_observed.then_some(&measurements),
        limits: AgeLimits { credential_ms: 90 * DAY },
        access,
        family,
        now,
    };
    compliance::tenant(&world.state, &world.state.tenants[&tenant(1)], seen)
}

fn unread() -> Family {
    Family { incomplete: Some("not read".to_owned()), ..Family::default() }
}

#[track_caller]
pub fn assert_line(checks: &[Check], name: &str, outcome: Outcome, evidence: &str) {
    let check = checks.iter().find(|check| check.name == name).unwrap();
    assert!(check.outcome == outcome && check.evidence.contains(evidence), "{check:?}");
}

#[track_caller]
pub fn expect(world: &TestCluster, name: &str, outcome: Outcome, evidence: &str) {
    let checks = report(world, true, &AccessLog::default(), &Family::default()).checks;
    assert_line(&checks, name, outcome, evidence);
}

#[test]
fn checks_are_skipped_if_the_agent_is_silent_and_fail_if_a_finding_is_open() {
    let mut world = cluster();
    let silent = report(&world, false, &AccessLog::default(), &unread()).checks;
    for line in ["tls", "encryption_at_rest", "isolation", "restore_drill", "residency"] {
        assert_line(&silent, line, NotChecked, "");
    }
    expect(&world, "tls", Passed, "TLS only");
    expect(&world, "isolation", Passed, "no findings");

    let finding = |rule, of: Option<TenantId>| ObservedFinding {
        rule,
        tenant: of,
        subject: "the neighbour's role".into(),
        detail: String::new(),
    };
    world.find("vn-1", vec![finding(Rule::Clear, Some(tenant(2)))]);
    expect(&world, "tls", Passed, "");
    world.find("vn-1", vec![finding(Rule::Object, Some(tenant(1)))]);
    expect(&world, "isolation", Failed, "F13");
    expect(&world, "tls", NotChecked, "");
    world.find("vn-1", vec![finding(Rule::Hba, None)]);
    expect(&world, "tls", Failed, "(F8) on server vn-1");
}

#[test]
fn attested_encryption_is_reported_as_not_checked() {
    let mut world = cluster();
    let detect = |world: &mut TestCluster, status| {
        let folder = Folder { status, detail: "dm-0".into() };
        world.report_member("vn-1", |facts| {
            facts.encryption = Some(Report { data: folder.clone(), wal: folder.clone(), scratch: folder });
        });
    };
    detect(&mut world, Status::NotEncrypted);
    expect(&world, "encryption_at_rest", Failed, "vn-1 is not encrypted");
    world.propose(Command::Encryption(EncryptionCommand::Attest {
        member: name("vn-1"),
        evidence: Some("vol-1".into()),
    }));
    expect(&world, "encryption_at_rest", NotChecked, "vol-1");
    detect(&mut world, Status::Encrypted);
    expect(&world, "encryption_at_rest", Passed, "dm-crypt");
    let silent = report(&world, false, &AccessLog::default(), &unread()).checks;
    assert_line(&silent, "encryption_at_rest", NotChecked, "silent");
}

#[test]
fn checks_fail_when_backups_drills_passwords_or_keys_are_too_old() {
    let mut world = cluster();
    let founded = Stamp(world.now);
    let keys = |world: &TestCluster, founded| compliance::fleet(&world.state, founded, Stamp(world.now));
    expect(&world, "backup_age", Failed, "no verified backup");
    world.back_up(1);
    let drill = world.start_verify(1, None, true);
    world.finish(&drill);
    for line in ["backup_age", "restore_drill", "password_age"] {
        expect(&world, line, Passed, "old");
    }
    assert_line(&keys(&world, Some(founded)), "key_age", Passed, "root key");
    assert_line(&keys(&world, None), "key_age", NotChecked, "not known");

    world.now += 400 * DAY;
    for line in ["backup_age", "restore_drill", "password_age"] {
        expect(&world, line, Failed, "400 days old");
    }
    assert_line(&keys(&world, Some(founded)), "key_age", Failed, "400 days old");

    world.back_up(1);
    let drill = world.start_verify(1, None, true);
    world.fail_at(&drill, Goal::LoadDatabase, "LOAD_FAILED");
    expect(&world, "restore_drill", Failed, "failed");
    world.back_up(1);
    expect(&world, "backup_age", Passed, "");
    let never = policy::Update { every_ms: Some(0), ..policy::Update::default() };
    world.set_policy(never).unwrap();
    expect(&world, "backup_age", Failed, "no more are scheduled");
}

#[test]
fn every_copy_is_listed_and_must_be_in_an_allowed_region() {
    let mut world = cluster().with_standbys();
    announce(&mut world, "vn-1");
    world.back_up(1);
    let clone = CloneTenant {
        original: tenant(1),
        point: Point::Latest,
        slug: Slug::parse("copy").unwrap(),
        identity: identity(20),
        accept_differences: Accept::Nothing,
    };
    let cloned = world.propose(Command::Backup(backup::Command::Clone(Box::new(clone))));
    let mut record = audit::decode(&cloned.record.unwrap().canonical).unwrap();
    assert_eq!(audit::detail::original_of(&record), Some(tenant(1)));

    let mut log = AccessLog::default();
    log.add(&record);
    log.add(&record);
    let listed = report(&world, true, &log, &family(&world, 1));
    for kind in ["primary", "standby", "clone", "backups"] {
        assert!(listed.locations.iter().any(|place| place.kind == kind), "{kind}");
    }
    assert_line(&listed.checks, "residency", Passed, "allowed regions");
    assert_eq!((listed.accesses.len(), listed.accesses[0].count), (1, 2));
    let authorized: Vec<_> = listed.authorized.iter().map(|one| one.id.as_str()).collect();
    assert!(authorized.contains(&"spiffe://hospital/agent/vn-1"), "{authorized:?}");
    assert!(!authorized.contains(&"spiffe://hospital/agent/eu-1"), "{authorized:?}");

    record.action = "tenant.read_errors".into();
    log.add(&record);
    assert_eq!(log.accesses().len(), 2);
    record.action = "tenant.export".into();
    let mut exported = family(&world, 1);
    exported.add(&record);
    assert_line(&report(&world, true, &log, &exported).checks, "residency", NotChecked, "copy was exported");
    world.state.cluster.holders_since = Some(Stamp(world.now));
    log.incomplete = data_access::missing_history(&world.state, &tenant(1), Stamp(0));
    assert_line(&report(&world, true, &log, &Family::default()).checks, "access", NotChecked, "restored");

    world.state.backup_stores[&name("vn")].region = name("eu");
    expect(&world, "residency", Failed, "backups vn is in region eu");
}

#[test]
fn the_audit_log_passes_once_it_is_stored_signed_and_locked() {
    let mut world = cluster();
    let fleet = |world: &TestCluster| compliance::fleet(&world.state, None, Stamp(world.now));
    assert_line(&fleet(&world), "audit_checkpoints", Failed, "no checkpoint");
    assert_line(&fleet(&world), "audit_object_lock", NotChecked, "");
    assert_line(&fleet(&world), "audit_retention", Passed, "2192 days");
    for (lock, outcome) in [(Lock::NotLocked, Failed), (Lock::Locked, Passed)] {
        world.state.checkpoints.last = Some(checkpoint::Written {
            number: 7,
            at: Stamp(world.now),
            revision: world.state.revision,
            hash: [0; 32],
            store: name("vn"),
            lock,
        });
        assert_line(&fleet(&world), "audit_checkpoints", Passed, "checkpoint 7");
        assert_line(&fleet(&world), "audit_object_lock", outcome, "Object Lock");
    }
    world.state.checkpoints.settings = Some(checkpoint::Settings { retention_days: 365, every_ms: DAY });
    assert_line(&fleet(&world), "audit_retention", Failed, "365 days");

    expect(&world, "database_audit", NotChecked, "no record of vn-1");
    world.state.audit_store.members.insert(name("vn-1"), Default::default());
    expect(&world, "database_audit", Passed, "");
    world.propose_as(
        Actor::Controller,
        Command::ReportAlerts(alert::ReportAlerts {
            raised: vec![alert::RaisedAlert {
                tenant: None,
                tenants: Vec::new(),
                details: Vec::new(),
                kind: alert::Kind::AuditLogGap,
                subject: "vn-1".into(),
                count: 1,
                detail: String::new(),
            }],
            resolved: Vec::new(),
        }),
    );
    expect(&world, "database_audit", Failed, "AuditLogGap");
}
