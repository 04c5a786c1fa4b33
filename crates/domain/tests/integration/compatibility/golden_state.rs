//! Compares State, command results and events with the bytes in their golden files. Each enum variant has its own
//! file. Other files hold sample States that cover the fields of State.

use reeve_domain::access::principal::{JoinKind, NodeAddresses, RedeemToken, RedeemedToken};
use reeve_domain::access::role::Role;
use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::{Endpoint, Region};
use reeve_domain::ids::{AlertId, FindingId, PlacementNumber, RolloutId, TokenId};
use reeve_domain::machine::operation::{Limits, Outcome, Priority, SchedulingOptions, SetLimits};
use reeve_domain::monitoring::alert::{self, Kind, MarkDelivered, RaisedAlert, ReportAlerts};
use reeve_domain::tenant::Status;
use reeve_domain::tenant::allowlist::SetAllowlist;
use reeve_domain::tenant::credential::{CredentialRead, NextCredential, Rotate, Slot};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule, Scan};
use reeve_domain::tenant::readiness::{Cause, ReadinessChange, ReportReadiness, Unready};
use reeve_domain::values::{Cidr, Claim, Slug};
use reeve_domain::{
    Actor, Answer, Command, Epoch, Event, NodeId, OperationId, Refusal, Resolution, Revision, Stamp, State,
    TenantId, Versions,
};

use crate::fixture::standbys::{elect, manage};
use crate::fixture::{self, TestCluster, name, sealed};
use crate::gold;

/// A cluster with tenants and operations in many different states.
fn busy() -> State {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    // One tenant is active, one is being onboarded, one is deleted, and one is stuck in a rollback.
    for (serial, slug, region) in
        [(1, "cho-ray", "vn"), (2, "bach-mai", "eu"), (3, "hue", "vn"), (4, "da-nang", "eu")]
    {
        world.create(serial, slug, region, Some(&format!("{slug}.ehr.vn")));
    }
    for serial in [1, 3] {
        while world.report(&world.operation(serial), Outcome::Done).is_some() {}
    }
    world.report(&world.operation(2), Outcome::Done);
    world.cancel(&world.operation(4));
    world.report(&world.operation(4), Outcome::Retry);
    world.delete(5, "hue", "hue");
    while world.report(&world.operation(5), Outcome::Done).is_some() {}
    let tenant = TenantId::from_random(1);
    world.ask("r-1", 1, Command::SuspendTenant { tenant: tenant.clone(), etag: String::new() });
    world.ask("r-2", 2, Command::ResumeTenant { tenant: tenant.clone(), etag: String::new() });
    world.ask("r-3", 3, Command::CreateRegion(Region { name: name("eu"), display_name: String::new() }));
    world.propose(Command::FenceGroup { group: name("eu-1") });
    world.up("vn-1", false);
    world.mint("00000000000b", Role::Node, "node", None);
    let command = RedeemToken {
        id: TokenId::parse("00000000000b").unwrap(),
        secret_hash: [9; 32],
        csr_hash: [1; 32],
        node: Some(NodeAddresses {
            api: "127.0.0.1:7410".into(),
            peer: "127.0.0.1:7411".into(),
            known: Versions::KNOWN,
        }),
        expect: JoinKind::Node,
        external: false,
        take_over: None,
    };
    world.propose_as(Actor::Joiner, Command::RedeemToken(command));
    world.mint("00000000000c", Role::Service, "portal", None);
    world.audit(&tenant);
    let grant = |serial: u64| ObservedFinding {
        rule: Rule::Grant,
        tenant: Some(tenant.clone()),
        subject: format!("database {tenant}: CONNECT to role {serial}"),
        detail: String::new(),
    };
    world.find("vn-1", vec![grant(8), grant(9)]);
    world.find("vn-1", vec![grant(9)]);
    world.propose(Command::SetAllowlist(SetAllowlist {
        tenant: tenant.clone(),
        operation: OperationId::from_random(6),
        etag: String::new(),
        allowlist: vec![Cidr::parse("10.1.0.0/16").unwrap()],
        turn: SchedulingOptions::default(),
        ends_all: false,
    }));
    for (token, who) in [("00000000000d", "lab"), ("00000000000e", "desk")] {
        world.mint(token, Role::Service, who, None);
        world.redeem(token, 9, 1, JoinKind::ServiceOrPerson);
        world.propose_as(
            Actor::Principal(format!("spiffe://hospital/svc/{who}")),
            Command::ReadCredential(CredentialRead {
                tenant: tenant.clone(),
                slot: Slot::A,
                version: 1,
                instance: "reeve-0123456789abcdef".into(),
            }),
        );
    }
    world.report(&OperationId::from_random(6), Outcome::Done);
    for serial in [7, 8] {
        let credential = &world.state.tenants[&tenant].credential;
        let (slot, version) = (credential.active.other(), credential.version + 1);
        world.propose(Command::RotateCredential(Rotate {
            tenant: tenant.clone(),
            operation: OperationId::from_random(serial),
            etag: String::new(),
            next: NextCredential {
                version,
                slot,
                sealed: sealed(&format!("credential/{tenant}/{}/{version}", slot.letter())),
            },
            leaked: serial == 7,
            grace_ms: 600_000,
            turn: SchedulingOptions::default(),
        }));
        world.report(&OperationId::from_random(serial), Outcome::Done);
        if serial == 7 {
            world.report(&OperationId::from_random(serial), Outcome::Done);
            world.propose_as(
                Actor::Principal("spiffe://hospital/svc/lab".into()),
                Command::ReadCredential(CredentialRead {
                    tenant: tenant.clone(),
                    slot: Slot::B,
                    version: 2,
                    instance: String::new(),
                }),
            );
        }
    }
    world.propose(Command::SetOperationLimits(SetLimits {
        limits: Limits { per_server: 4, per_region: 32 },
        instead_of: None,
    }));
    world.propose(Command::ScanTenant(Scan {
        tenant: tenant.clone(),
        operation: OperationId::from_random(9),
        turn: SchedulingOptions { queue: true, priority: Priority::Urgent },
    }));
    let change =
        ReadinessChange { tenant: tenant.clone(), cause: Some(Cause::LoginRefused), detail: "28P01".into() };
    world.propose(Command::ReportReadiness(ReportReadiness {
        agent: name("vn-1"),
        epoch: Epoch(1),
        changes: vec![change],
    }));
    let raised = RaisedAlert {
        tenant: None,
        tenants: Vec::new(),
        details: Vec::new(),
        kind: Kind::PostgresDown,
        subject: "vn-1".into(),
        count: 1,
        detail: "of group vn-1".into(),
    };
    let report = ReportAlerts { raised: vec![raised.clone()], resolved: Vec::new() };
    world.propose_as(Actor::Controller, Command::ReportAlerts(report));
    world.propose(Command::AcknowledgeAlert(alert::Acknowledge {
        alert: raised.id(),
        note: "on my way".into(),
        undo: false,
    }));
    let through = world.state.revision;
    world.propose_as(
        Actor::Controller,
        Command::MarkDelivered(MarkDelivered { through, ..Default::default() }),
    );
    let over = ReportAlerts { raised: Vec::new(), resolved: vec![raised.id()] };
    world.propose_as(Actor::Controller, Command::ReportAlerts(over));
    world.state.cluster.holders_since = Some(Stamp(1_000));
    // Clear these fields, because the golden files are older than they are. The log in `replay.rs` covers them.
    world.state.identities = Default::default();
    world.state.readers = Default::default();
    world.state.incidents = Default::default();
    world.state.location_history = Default::default();
    world.state.revision_bumps.push(RevisionBump { from: Revision(2), to: Revision(3) });
    world.state
}

/// This test destructures State, so it stops compiling when State gets a new field. List the new field here, and say
/// which test covers it. If the field changes routinely, also list it in `src/backup/registry/urgency.rs`, which
/// decides whether a change makes a registry backup urgent.
#[test]
fn a_state_with_every_field_is_read_as_it_was_written() {
    gold::kept("state.v1/busy", &busy());
    let (now, state) = (busy(), gold::kept("state.v4/busy", &busy()));
    let new: Vec<String> = gold::paths(&now).difference(&gold::paths(&state)).cloned().collect();
    assert!(
        new.is_empty(),
        "no golden State holds {new:?}; add one next to `busy`, and consider the cluster version"
    );
    let State {
        revision,
        clock,
        cluster,
        policy_rev,
        nodes,
        next_node,
        regions,
        groups,
        tenants,
        tombstones,
        claims,
        placed,
        operations,
        open,
        queued,
        ended,
        principals,
        tokens,
        requests,
        heads,
        revision_bumps,
        findings,
        holders,
        alerts,
        alerts_delivered,
        // Covered by the next tests.
        schemas: _,
        schema_chunks: _,
        certificates: _,
        group_configs: _,
        cordoned: _,
        ca: _,
        encryption: _,
        checkpoints: _,
        offline_sites: _,
        locales: _,
        database_settings: _,
        replication: _,
        openings: _,
        // Covered in `backup::golden` and `schema::migrations::golden`.
        backup_stores: _,
        store_checks: _,
        stores_without_registry: _,
        // Covered in `cluster::keys`.
        keys: _,
        store_copies: _,
        backup_policy: _,
        backups: _,
        wal_archives: _,
        evacuations: _,
        migrations: _,
        // Covered in `group::usage`.
        tenant_limits: _,
        shortages: _,
        audit_store: _,
        audit_regions: _,
        audit_verification: _,
        former_sinks: _,
        logins: _,
        erasures: _,
        // Covered in `group::external_groups`.
        external_groups: _,
        // Covered in `group::taken_over`.
        taken_over: _,
        // Covered by the log in `replay.rs`.
        masks: _,
        incidents: _,
        alert_mutes: _,
        suspensions: _,
        branch_traces: _,
        location_history: _,
        key_failures: _,
        silent: _,
        damage: _,
        wal_positions: _,
        maintenance: _,
        adoptions: _,
        left_databases: _,
        policies: _,
        identities: _,
        readers: _,
        allowed_hosts: _,
        webhooks: _,
        // Covered in `monitoring::receivers`.
        alert_receivers: _,
        alert_deliveries: _,
        cdc: _,
    } = &state;
    let counts = [
        nodes.len(),
        regions.len(),
        groups.len(),
        tenants.len(),
        tombstones.len(),
        claims.len(),
        placed.len(),
        operations.len(),
        open.len(),
        queued.len(),
        ended.len(),
        principals.len(),
        tokens.len(),
        heads.len(),
        revision_bumps.len(),
        findings.len(),
        holders.len(),
        alerts.len(),
    ];
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
    assert!(revision.0 > 0 && clock.0 > 0 && *policy_rev > 0 && next_node.0 > 1 && cluster.version > 0);
    assert!(alerts_delivered.is_some());
    assert_ne!(requests, &Default::default());
    gold::check("state.v1/empty", &State::default());
}

#[test]
fn a_state_with_schemas_is_read_as_it_was_written() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_folders("vn-1", &[("lab", 2)]);
    world.push("a unused", fixture::schema::push_of("a")).unwrap();
    let state = gold::kept("state.v9/schemas", &world.state);
    assert_eq!(gold::paths(&state), gold::paths(&world.state));
    assert_eq!(state.schemas, world.state.schemas);
    assert_eq!(state.schema_chunks, world.state.schema_chunks);
}

#[test]
fn a_state_with_certificate_expiries_is_read_as_it_was_written() {
    let validity = reeve_domain::access::principal::Validity { issued: Stamp(1_000), expires: Stamp(2_000) };
    let mut state = State::default();
    state.certificates.insert(fixture::ADMIN.to_owned(), validity);
    gold::check("state.v9/certificates", &state);
}

#[test]
fn a_state_with_settings_and_locales_is_read_as_it_was_written() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_config("vn-1", &[]);
    world.propose(fixture::config::configure("vn-1", "work_mem=8MB"));
    world.create_with_locale(1, "vi-VN").outcome.unwrap();
    let state = gold::kept("state.v9/group_config", &world.state);
    assert_eq!(state.group_configs, world.state.group_configs);
    assert_eq!(state.locales, world.state.locales);
}

#[test]
fn a_state_with_standbys_is_read_as_it_was_written() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    world.advance(elect());
    world.promote();
    world.propose(manage(Action::Reinit(name("vn-1"))));
    world.propose(manage(Action::Pause { duration_ms: 60_000 }));
    world.advance(elect());
    let state = gold::kept("state.v9/replication", &world.state);
    assert_eq!(state.replication, world.state.replication);
}

#[test]
fn a_state_with_a_short_lease_and_an_unconfirmed_admission_is_read_as_it_was_written() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    world.create(1, "cho-ray", "vn", None);
    world.finish(&world.operation(1));
    world.announce_current_agents();
    world.propose(manage(Action::SetLease { length_ms: 1_000 }));
    world.suspend_and_resume(1);
    world.advance(elect());
    world.promote();
    let state = gold::kept("state.v10/openings", &world.state);
    assert!(!state.openings.is_empty());
    assert_eq!((state.openings, state.replication), (world.state.openings, world.state.replication));
}

#[test]
fn every_event_is_read_as_it_was_written() {
    let (tenant, operation) = (TenantId::from_random(1), OperationId::from_random(2));
    let resolution = Resolution {
        adopted_database: None,
        replicas: None,
        attributes: Default::default(),
        trust: Default::default(),
        tenant: tenant.clone(),
        slug: Slug::parse("cho-ray").unwrap(),
        status: Status::Active,
        region: name("vn"),
        group: name("vn-1"),
        epoch: Epoch(3),
        number: PlacementNumber(2),
        role: "t_1_a".into(),
        credential_version: 4,
        write: [Endpoint { network: "default".into(), host: "vn-1.db".into(), port: 5432 }].into(),
        schema_version: 6,
        claims: [Claim::Slug(Slug::parse("cho-ray").unwrap())].into(),
        modified: Revision(7),
        unready: None,
        settings: Default::default(),
    };
    let unready = Resolution {
        unready: Some(Box::new(Unready { since: Stamp(8), cause: Cause::Full, detail: "53300".into() })),
        ..resolution.clone()
    };
    gold::check("event.v4/Resolves", &Event::Resolves(Box::new(unready)));
    gold::check_all(
        "event.v1",
        &[
            Event::Resolves(Box::new(resolution)),
            Event::Gone(tenant),
            Event::Operation(operation),
            Event::Group(name("vn-1")),
            Event::Access("spiffe://hospital/svc/portal".into()),
            Event::Node,
        ],
    );
}

#[test]
fn every_answer_is_read_as_it_was_written() {
    let (tenant, operation) = (TenantId::from_random(1), OperationId::from_random(2));
    gold::check_all(
        "answer.v1",
        &[
            Answer::Done,
            Answer::Tenant(tenant.clone()),
            Answer::Operation { operation, tenant },
            Answer::Token(TokenId::parse("00000000000b").unwrap()),
            Answer::Redeemed(Box::new(RedeemedToken {
                principal: "spiffe://hospital/agent/vn-1".into(),
                role: Role::Agent,
                name: name("vn-1"),
                region: Some(name("vn")),
                group: Some(name("vn-1")),
                node: Some(NodeId(3)),
            })),
            Answer::Region(name("vn")),
            Answer::Group(name("vn-1")),
            Answer::Principal("spiffe://hospital/svc/portal".into()),
            Answer::Audited { shard: "fleet".into(), sequence: 9 },
            Answer::Alert(AlertId::from_random(3)),
            Answer::Schema(Box::default()),
            Answer::Rollout(RolloutId::from_random(1)),
            Answer::Maintenance(reeve_domain::ids::MaintenanceId::from_random(1)),
        ],
    );
}

#[test]
fn every_refusal_is_read_as_it_was_written() {
    let (tenant, operation) = (TenantId::from_random(1), OperationId::from_random(2));
    let text = || "x".to_owned();
    gold::check_all(
        "refusal.v1",
        &[
            Refusal::RequestIdReused,
            Refusal::TooManyRequestsRemembered,
            Refusal::field("slug", "is empty"),
            Refusal::TenantNotFound(text()),
            Refusal::WrongState { tenant: text(), state: text(), next: text() },
            Refusal::ClaimTaken(Claim::Slug(Slug::parse("hue").unwrap())),
            Refusal::RegionUnknown(name("vn")),
            Refusal::NoCapacity { region: name("vn"), class: text() },
            Refusal::GroupNotFound(text()),
            Refusal::OperationNotFound(text()),
            Refusal::OperationInProgress { tenant, operation: operation.clone() },
            Refusal::OperationEnded(operation),
            Refusal::EtagMismatch(text()),
            Refusal::ConfirmationMissing(text()),
            Refusal::AlreadyExists(text()),
            Refusal::TokenInvalid,
            Refusal::TokenExpired,
            Refusal::TokenUsed,
            Refusal::Unauthenticated(text()),
            Refusal::PrincipalRevoked(text()),
            Refusal::PrincipalNotFound(text()),
            Refusal::LastAdmin(text()),
            Refusal::Fenced(text()),
            Refusal::Keys(text()),
            Refusal::NodeNotFound(9),
            Refusal::DiskFull(text()),
            Refusal::ClusterVersionTooLow { command: text(), needs: 2, is: 1, behind: text() },
            Refusal::ProgramVersionUnfit { known: Versions { min: 1, max: 1 }, is: 2 },
            Refusal::PolicyChanged,
            Refusal::PolicyNotFound(text()),
            Refusal::ApprovalNotFound(text()),
            Refusal::WebhookNotFound(text()),
            Refusal::ReceiverNotFound(text()),
            Refusal::ApprovalState(text()),
            Refusal::Forbidden(text()),
            Refusal::AlertNotFound(text()),
            Refusal::StoreNotFound(text()),
            Refusal::BackupNotFound(text()),
            Refusal::AgentTooOld { agent: name("vn-1"), step: text() },
            Refusal::CaState(text()),
            Refusal::StreamNotFound(text()),
            Refusal::RolloutNotFound(text()),
            Refusal::MaintenanceNotFound(text()),
            Refusal::ArchiveNotReported(name("vn-1")),
            Refusal::RolloutState { rollout: RolloutId::from_random(1), state: text(), next: text() },
            Refusal::QueueFull { of: text(), max: 1_000 },
            Refusal::NotIsolated {
                tenant: TenantId::from_random(1),
                finding: FindingId::from_random(3),
                what: text(),
            },
        ],
    );
}

#[test]
fn every_actor_is_read_as_it_was_written() {
    let principal = Actor::Principal(fixture::ADMIN.into());
    gold::check_all("actor.v1", &[Actor::FirstNode, Actor::Controller, Actor::Joiner, principal]);
}
