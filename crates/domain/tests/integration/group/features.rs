//! Tests the features that cannot work on an external group. A request for such a feature is refused with a reason.
//! The missing feature raises no alert, and the compliance report never shows it as passed.

use std::collections::BTreeSet;

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Point, Recover, window};
use reeve_domain::compliance::Outcome::{Failed, NotChecked};
use reeve_domain::group::external::features::{self, Feature, Level};
use reeve_domain::group::external::{ExternalGroup, ExternalServer};
use reeve_domain::group::policy::Edit;
use reeve_domain::group::{Member, MemberStatus, ReportMember, encryption, usage};
use reeve_domain::machine::operation::{SchedulingOptions, Status};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::{AlertInputs, evaluate};
use reeve_domain::monitoring::health::AgeLimits;
use reeve_domain::relocation::online::Options as MoveOptions;
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::schema::options::{self, Options};
use reeve_domain::schema::{self, Push};
use reeve_domain::stream::cdc;
use reeve_domain::tenant::allowlist::SetAllowlist;
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_domain::tenant::limits::{Quota, Set, SetQuota};
use reeve_domain::tenant::{Update, database_settings};
use reeve_domain::values::{Cidr, Slug};
use reeve_domain::{Command, OperationId, Refusal, Stamp, backup};

use crate::backup::fixture::{DAY, HOUR, assert_refused, identity, tenant};
use crate::backup::wal_archive::{archiving, at, report, send};
use crate::compliance::expect;
use crate::fixture::config::configure;
use crate::fixture::schema::push_of;
use crate::fixture::standbys::{set_policy, zone};
use crate::fixture::{TestCluster, name};
use crate::stream::cdc::{allow_loopback, announce_steps, create, own};

const EXTERNAL: &str = "vn-2";
/// The versions of six migrations. The fixture's tenants are at schema version 6.
const VERSIONS: &str = "1 2 3 4 5 6";

/// Tenants 1 and 2 are on vn-1, which Reeve runs itself. vn-2 is external and empty. Their region archives WAL.
fn world(capabilities: &[&str]) -> TestCluster {
    let mut world = archiving();
    for agent in ["vn-1", EXTERNAL] {
        let agent = name(agent);
        let mut facts = world.state.groups[&agent].members[0].facts.clone();
        facts.schemas = Some(Default::default());
        world.propose(Command::ReportMember(ReportMember { agent, facts }));
    }
    world.push(VERSIONS, push_of(VERSIONS)).unwrap();
    let steps = [
        cdc::CAPABILITY,
        usage::CAPABILITY,
        options::CAPABILITY,
        database_settings::CAPABILITY,
        schema::CAPABILITY,
    ];
    announce_steps(&mut world, &steps);
    say(&mut world, allow_loopback(true)).unwrap();
    let external = ExternalGroup::default();
    world.state.external_groups.insert(name(EXTERNAL), external);
    measure(&mut world, capabilities, "");
    world
}

/// Like `world()`, but with tenant 1 moved to the external group.
fn moved(capabilities: &[&str]) -> TestCluster {
    let mut world = world(capabilities);
    let moving = start_move(&mut world, EXTERNAL).unwrap();
    assert_eq!(world.finish(&moving), Status::Done);
    world
}

fn measure(world: &mut TestCluster, capabilities: &[&str], problem: &str) {
    let agent = name(EXTERNAL);
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    facts.postgres_up = problem.is_empty();
    facts.external = Some(ExternalServer {
        capabilities: capabilities.iter().map(ToString::to_string).collect(),
        account: "reeve".to_owned(),
        problem: problem.to_owned(),
        ..ExternalServer::default()
    });
    say(world, Command::ReportMember(ReportMember { agent, facts })).unwrap();
}

fn say(world: &mut TestCluster, command: Command) -> Result<(), Refusal> {
    world.propose(command).outcome.map(drop)
}

fn start_move(world: &mut TestCluster, to: &str) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        Relocation::Move(move_tenant::Start {
            options: Some(MoveOptions { offline: true, allow_no_pitr: true, ..MoveOptions::default() }),
            measured_bytes: None,
            tenant: tenant(1),
            operation,
            to: Some(name(to)),
            turn: queued(),
            accept_differences: Accept::Nothing,
        })
    })
}

fn queued() -> SchedulingOptions {
    SchedulingOptions { queue: true, ..SchedulingOptions::default() }
}

fn office() -> Vec<Cidr> {
    vec![Cidr::parse("10.1.0.0/16").unwrap()]
}

fn allow(world: &mut TestCluster) -> Result<OperationId, Refusal> {
    let operation = world.next_operation();
    let command = SetAllowlist {
        tenant: tenant(1),
        operation: operation.clone(),
        etag: String::new(),
        allowlist: office(),
        turn: queued(),
        ends_all: false,
    };
    say(world, Command::SetAllowlist(command)).map(|()| operation)
}

fn set_quota(world: &mut TestCluster, blocks_growth: bool) -> Result<(), Refusal> {
    let command = Set {
        update: Update {
            tenant: tenant(1),
            etag: String::new(),
            display_name: None,
            labels: None,
            settings: None,
            claims: None,
        },
        regions: None,
        class: None,
        connections: None,
        quota: Some(SetQuota { quota: Some(Quota { bytes: 1 << 30, blocks_growth }), size_bytes: None }),
    };
    say(world, Command::Usage(usage::UsageCommand::SetLimits(Box::new(command))))
}

fn audit_tables(world: &mut TestCluster) -> Result<(), Refusal> {
    let mut push = push_of(VERSIONS);
    push.settings.options =
        Some(Box::new(Options { audited_tables: vec!["public.patient".to_owned()], ..Options::default() }));
    world.push(VERSIONS, push).map(drop)
}

fn allow_large_objects(world: &mut TestCluster) -> Result<(), Refusal> {
    let push = Push { large_objects: true, ..push_of(VERSIONS) };
    world.push(VERSIONS, push).map(drop)
}

/// A function that makes tenant 1 depend on a feature, and returns once that change has taken effect.
type Need = fn(&mut TestCluster) -> Result<(), Refusal>;

/// Each row has a function that makes tenant 1 depend on a feature, and then the feature itself. The third field is
/// the server capability that enables the feature on an external group, or `None` if no capability does.
const NEEDS: [(Need, Feature, Option<&str>); 5] = [
    (
        |world| allow(world).map(|operation| assert_eq!(world.finish(&operation), Status::Done)),
        Feature::Allowlists,
        None,
    ),
    (audit_tables, Feature::AuditedTables, None),
    (|world| set_quota(world, true), Feature::BlockingQuotas, Some("event_triggers")),
    (allow_large_objects, Feature::LargeObjects, Some("built_in_privileges")),
    (|world| say(world, create(own(1))), Feature::ChangeStreams, Some("replication")),
];

fn refusal_of(feature: Feature) -> String {
    format!("does not offer {feature} on the external group {EXTERNAL}: ")
}

#[test]
fn each_capability_changes_only_its_features() {
    let none = features::support(&BTreeSet::new());
    assert!(none.iter().all(|row| row.reason.is_empty() == (row.level == Level::Works)));
    for (capability, expected) in [
        ("pg_dump", &[Feature::Backups, Feature::Moves][..]),
        ("bypass_rls", &[Feature::ForcedRowSecurity]),
        ("replication", &[Feature::OnlineMovesOut, Feature::ChangeStreams]),
        ("replication_role", &[Feature::OnlineMovesIn]),
        ("log_settings", &[Feature::StatementLogging]),
        ("event_triggers", &[Feature::PersonalLogins, Feature::BlockingQuotas]),
        ("built_in_privileges", &[Feature::LargeObjects]),
        ("of_a_later_release", &[]),
    ] {
        let with = features::support(&BTreeSet::from([capability.to_owned()]));
        let changed: Vec<_> = with.iter().filter(|row| !none.contains(row)).collect();
        assert_eq!(Vec::from_iter(changed.iter().map(|row| row.feature)), expected);
        assert!(changed.iter().all(|row| row.level.is_usable()), "{capability}");
    }
}

#[test]
fn plain_passwords_rule_out_the_logins_of_which_the_agent_gets_only_a_verifier() {
    let world = world(&["pg_dump", features::PLAIN_PASSWORDS]);
    let obstacle = |feature| features::obstacle(&world.state, &name(EXTERNAL), feature);
    for feature in [Feature::PersonalLogins, Feature::OnlineMovesIn] {
        assert!(obstacle(feature).unwrap().contains("plain passwords"), "{feature}");
    }
    assert_eq!(obstacle(Feature::Backups), None);
}

#[test]
fn a_missing_feature_cannot_be_enabled_and_blocks_moves_of_tenants_that_need_it() {
    for (need, feature, capability) in NEEDS {
        assert_refused(need(&mut moved(&["pg_dump"])), &refusal_of(feature));

        let mut moving = world(&["pg_dump"]);
        start_move(&mut moving, EXTERNAL).unwrap();
        assert_refused(need(&mut moving), &refusal_of(feature));

        let mut world = world(&["pg_dump"]);
        need(&mut world).unwrap();
        for to in [EXTERNAL, "vn"] {
            assert_refused(start_move(&mut world, to), &refusal_of(feature));
        }
        if let Some(capability) = capability {
            measure(&mut world, &["pg_dump", capability], "");
            start_move(&mut world, EXTERNAL).unwrap();
        }
    }
    set_quota(&mut moved(&["pg_dump"]), false).unwrap();
}

#[test]
fn an_allowlist_change_queued_after_a_move_to_an_external_group_is_undone() {
    let mut world = world(&["pg_dump"]);
    let scan = world.next_operation();
    let command =
        reeve_domain::tenant::isolation::Scan { tenant: tenant(1), operation: scan.clone(), turn: queued() };
    say(&mut world, Command::ScanTenant(command)).unwrap();
    let moving = start_move(&mut world, EXTERNAL).unwrap();
    let allowing = allow(&mut world).unwrap();
    assert_eq!(world.finish(&scan), Status::Done);
    assert_eq!(world.finish(&moving), Status::Done);
    let ended = world.op(&allowing);
    assert_eq!(ended.status, Status::Undone);
    assert!(ended.detail.contains(&refusal_of(Feature::Allowlists)), "{ended:?}");
    assert!(world.state.tenants[&tenant(1)].allowlist.is_empty());
}

#[test]
fn placement_skips_an_unsuitable_group_and_gives_the_reason_if_no_group_is_left() {
    let mut world = world(&["pg_dump"]);
    let place = |world: &mut TestCluster, number: u64, allowlist: Vec<Cidr>, encrypted: bool| {
        let mut command = world.order(number, &format!("t{number}"), "vn", None);
        (command.allowlist, command.encrypted) = (allowlist, encrypted);
        say(world, Command::CreateTenant(command))?;
        Ok::<_, Refusal>(world.state.tenants[&tenant(number)].placement.group.to_string())
    };
    assert_eq!(place(&mut world, 10, office(), false), Ok("vn-1".to_owned()));
    assert_eq!(place(&mut world, 11, Vec::new(), false), Ok(EXTERNAL.to_owned()));

    let allowing = allow(&mut world).unwrap();
    world.finish(&allowing);
    world.back_up(1);
    world.state.cordoned.insert(name("vn-1"));
    assert_refused(place(&mut world, 12, office(), false), &refusal_of(Feature::Allowlists));
    let copy = CloneTenant {
        original: tenant(1),
        point: Point::Latest,
        slug: Slug::parse("copy").unwrap(),
        identity: identity(13),
        accept_differences: Accept::Nothing,
    };
    let copied = world.backup(backup::Command::Clone(Box::new(copy)));
    assert_refused(copied, &refusal_of(Feature::Allowlists));

    assert_refused(place(&mut world, 14, Vec::new(), true), "its disks are the provider's");
    let attest = encryption::EncryptionCommand::Attest {
        member: name(EXTERNAL),
        evidence: Some("the provider's key".to_owned()),
    };
    say(&mut world, Command::Encryption(attest)).unwrap();
    assert_eq!(place(&mut world, 14, Vec::new(), true), Ok(EXTERNAL.to_owned()));

    let deleting = world.start_delete(1, false).unwrap();
    assert_eq!(world.finish(&deleting), Status::Done);
    assert_refused(world.start_undelete(1, 15), &refusal_of(Feature::Allowlists));
}

#[test]
fn an_external_server_cannot_be_configured() {
    let mut world = world(&["pg_dump"]);
    for (command, feature) in [
        (configure(EXTERNAL, "work_mem=8MB"), Feature::Settings),
        (Command::RestartGroup { group: name(EXTERNAL) }, Feature::Settings),
        (set_policy(EXTERNAL, vec![Edit::AutomaticRestarts(false)]), Feature::Settings),
        (set_policy(EXTERNAL, vec![zone(EXTERNAL, "a")]), Feature::Failover),
    ] {
        assert_refused(say(&mut world, command), &refusal_of(feature));
    }
}

#[test]
fn an_external_group_gets_dumps_instead_of_a_wal_archive_even_if_its_region_archives_wal() {
    let mut world = moved(&["pg_dump"]);
    let refusal = refusal_of(Feature::PointInTimeRestore);
    for point in [at(world.now), Point::LatestTime] {
        assert_refused(world.start_restore(1, point), &refusal);
    }
    world.now += 2 * DAY;
    assert_eq!(world.alerting(Kind::WalArchiveStalled), ["vn-1"]);
    let closed = window::why_closed_of(&world.state, &tenant(1), Stamp(world.now));
    assert!(closed.unwrap().contains(&refusal));
    assert!(dumps_are_due(&world));

    measure(&mut world, &["replication"], "");
    assert!(!dumps_are_due(&world));
    assert_refused(world.start_backup(1), &refusal_of(Feature::Backups));
    assert_refused(start_move(&mut world, "vn-1"), &refusal_of(Feature::Backups));
}

fn dumps_are_due(world: &TestCluster) -> bool {
    let due = backup::schedule::plan(&world.state, &world.liveness_of(&[EXTERNAL]), Stamp(world.now));
    due.iter()
        .any(|due| due.kind == reeve_domain::machine::operation::Kind::Backup && due.tenant == tenant(1))
}

#[test]
fn only_a_group_that_reeve_manages_replays_a_wal_archive() {
    let mut world = world(&["pg_dump"]);
    world.back_up(2);
    let before_move = world.now;
    world.now += HOUR;
    let moving = start_move(&mut world, EXTERNAL).unwrap();
    world.finish(&moving);
    let archived = report(&world, "vn-1", &[(0, world.now)]);
    send(&mut world, archived);

    // `LatestTime` is refused: the archive of vn-1 lacks whatever the tenant has written since it moved.
    let refusal = refusal_of(Feature::PointInTimeRestore);
    assert_refused(world.start_restore(1, Point::LatestTime), &refusal);
    let restoring = world.start_restore(1, at(before_move)).unwrap();
    assert_eq!(world.finish(&restoring), Status::Done);

    say(&mut world, Command::FenceGroup { group: name("vn-1") }).unwrap();
    let mut recover = |from_backup| {
        world.start(|operation| {
            backup::Command::Recover(Recover {
                tenant: tenant(2),
                operation,
                from: name("vn-1"),
                to: name(EXTERNAL),
                from_backup,
                accept_differences: Accept::Nothing,
            })
        })
    };
    assert_refused(recover(false), &refusal);
    recover(true).unwrap();
}

#[test]
fn a_stream_is_not_stopped_when_the_agent_cannot_detect_the_server_capabilities() {
    let mut world = moved(&["pg_dump", "replication"]);
    say(&mut world, create(own(1))).unwrap();
    measure(&mut world, &[], "connection refused");
    assert!(cdc::status::views(&world.state, None)[0].is_ordered());
    assert!(features::lacks(&world.state, &name(EXTERNAL), Feature::Allowlists));
    measure(&mut world, &["pg_dump"], "");
    assert!(!cdc::status::views(&world.state, None)[0].is_ordered());
}

#[test]
fn an_unusable_server_raises_one_alert_with_the_reason_that_the_agent_reported() {
    let mut world = moved(&["pg_dump"]);
    let group = world.state.groups.get_mut(&name(EXTERNAL)).unwrap();
    let spare = Member { name: name("spare"), status: MemberStatus::Down, ..group.members[0].clone() };
    group.members.push(spare);
    let alerts = |world: &TestCluster| {
        let inputs = AlertInputs {
            liveness: &world.liveness_of(&["vn-1", "eu-1", EXTERNAL, "spare"]),
            stats: &Default::default(),
            tenant_counts: &TenantCounts::of(&world.state),
        };
        let limits = AgeLimits { credential_ms: 0 };
        let found = evaluate(&world.state, inputs, limits, Stamp(world.now)).wrong;
        let found = found.into_values().filter(|alert| {
            alert.kind != Kind::IsolationAuditStale && [EXTERNAL, "spare"].contains(&alert.subject.as_str())
        });
        Vec::from_iter(found.map(|alert| (alert.kind, alert.detail)))
    };
    let spare_down = "of group vn-2: it cannot use the server".to_owned();
    assert_eq!(alerts(&world), [(Kind::SpareAgentDown, spare_down)]);
    measure(&mut world, &["pg_dump"], "the password was refused");
    let unusable = "agent vn-2: the password was refused".to_owned();
    assert_eq!(alerts(&world), [(Kind::ExternalServerUnusable, unusable)]);
}

#[test]
fn the_compliance_report_passes_no_check_that_depends_on_the_provider() {
    let mut world = moved(&["pg_dump"]);
    for (line, evidence) in [
        ("tls", "pg_hba.conf is the provider's"),
        ("encryption_at_rest", "disks of the external group vn-2 are the provider's"),
        ("isolation", "F8: pg_hba.conf is the provider's"),
        ("residency", "where the provider keeps them"),
        ("database_audit", "the provider keeps the server's log"),
    ] {
        expect(&world, line, NotChecked, evidence);
    }
    let open = ObservedFinding {
        rule: Rule::OpenServer,
        tenant: None,
        subject: "without TLS".into(),
        detail: String::new(),
    };
    world.find(EXTERNAL, vec![open]);
    expect(&world, "tls", Failed, "F15");
}
