//! Compares every released command with the bytes in its golden file. Golden files are never changed: `UPDATE=1` only
//! adds missing files.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::access::principal::{JoinKind, MintToken, NodeAddresses, RedeemToken, Validity};
use reeve_domain::access::role::Role;
use reeve_domain::audit::Seed;
use reeve_domain::cluster::bootstrap::BootstrapCluster;
use reeve_domain::cluster::version::{self, RaiseVersion};
use reeve_domain::group::config::SettingState;
use reeve_domain::group::primary_opening::Confirm;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{Advance, Durability, Lsn, Transition};
use reeve_domain::group::{Endpoint, Facts, Region, ReportMember};
use reeve_domain::ids::{AlertId, FindingId, TokenId};
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::machine::operation::{
    Cancel, Direction, Limits, Outcome, Priority, Report, Retry, SchedulingOptions, SetLimits,
    StartOperation, Timeout,
};
use reeve_domain::machine::request::Key;
use reeve_domain::monitoring::alert::{self, Kind, MarkDelivered, RaisedAlert, ReportAlerts, TestAlert};
use reeve_domain::schema::{Migration, Push, Support};
use reeve_domain::tenant::allowlist::SetAllowlist;
use reeve_domain::tenant::credential::{Acknowledge, CredentialRead, NextCredential, Rotate, Slot};
use reeve_domain::tenant::isolation::{ObservedFinding, ReportFindings, Rule, Scan};
use reeve_domain::tenant::readiness::{Cause, ReadinessChange, ReportReadiness};
use reeve_domain::tenant::{Create, Delete, Setting, Update};
use reeve_domain::values::{Cidr, Claim};
use reeve_domain::{
    Actor, Command, Entry, Epoch, NodeId, OperationId, RequestId, Revision, Stamp, TenantId, Versions,
};

use crate::fixture::config::{configure, status};
use crate::fixture::schema::{file, migrations, push_of, upload};
use crate::fixture::standbys::{elect, manage, quorum};
use crate::fixture::{ADMIN, TestCluster, name, sealed};
use crate::gold;

fn commands() -> Vec<Command> {
    let (tenant, operation) = (TenantId::from_random(1), OperationId::from_random(2));
    let token = TokenId::parse("00000000000a").unwrap();
    let mut create = TestCluster::default().order(1, "cho-ray", "vn", Some("cho-ray.ehr.vn"));
    create.claims.push(Claim::header("X-Tenant: cho-ray").unwrap());
    create.claims.push(Claim::subject("https://id.example|42").unwrap());
    create.allowlist = vec![Cidr::parse("10.1.0.0/16").unwrap(), Cidr::parse("2001:db8::/32").unwrap()];
    create.settings = BTreeMap::from([
        ("beds".into(), Setting::Int(900)),
        ("lang".into(), Setting::Text("vi".into())),
        ("teaching".into(), Setting::Bool(true)),
    ]);
    create.labels = BTreeMap::from([("tier".into(), "gold".into())]);
    let facts = Facts {
        endpoints: [Endpoint { network: "default".into(), host: "vn-1.db".into(), port: 5432 }].into(),
        postgres_version: "15.18".into(),
        postgres_up: true,
        system_identifier: "7301".into(),
        ..Facts::default()
    };
    vec![
        Command::Bootstrap(BootstrapCluster {
            cluster: name("hospital"),
            cluster_id: "c-1".into(),
            root_ca_pem: "root".into(),
            issuing_chain_pem: "chain".into(),
            root_ca_key: None,
            issuing_key: sealed("issuing"),
            audit_key: sealed("audit/fleet"),
            regions: vec![Region { name: name("vn"), display_name: "Việt Nam".into() }],
            admin: ADMIN.into(),
            node: NodeId(1),
            api_address: "127.0.0.1:7400".into(),
            peer_address: "127.0.0.1:7401".into(),
            version: version::FIRST,
        }),
        Command::CreateRegion(Region { name: name("eu"), display_name: "Europe".into() }),
        Command::MintToken(MintToken {
            id: token.clone(),
            secret_hash: [9; 32],
            role: Role::Service,
            name: name("portal"),
            region: Some(name("vn")),
            group: Some(name("vn-1")),
            tenants: BTreeSet::from([tenant.clone()]),
            ttl_ms: 600_000,
            former: None,
            external: false,
            take_over: false,
        }),
        Command::RedeemToken(RedeemToken {
            id: token,
            secret_hash: [9; 32],
            csr_hash: [8; 32],
            node: Some(NodeAddresses {
                api: "127.0.0.1:7410".into(),
                peer: "127.0.0.1:7411".into(),
                known: Versions { min: 1, max: 2 },
            }),
            expect: JoinKind::Node,
            external: false,
            take_over: None,
        }),
        Command::RevokePrincipal { principal: "spiffe://hospital/person/vera".into() },
        Command::RemoveNode { node: NodeId(3) },
        Command::CreateTenant(create),
        Command::UpdateTenant(Update {
            tenant: tenant.clone(),
            etag: "t_000000000001.7".into(),
            display_name: Some("Chợ Rẫy".into()),
            labels: Some(BTreeMap::new()),
            settings: None,
            claims: None,
        }),
        Command::SuspendTenant { tenant: tenant.clone(), etag: String::new() },
        Command::ResumeTenant { tenant: tenant.clone(), etag: String::new() },
        Command::DeleteTenant(Delete {
            tenant: tenant.clone(),
            operation: operation.clone(),
            drop_slots: false,
            etag: String::new(),
            confirm: "cho-ray".into(),
            turn: SchedulingOptions::default(),
            skip_backup: false,
            skip_drill: false,
        }),
        Command::ReportMember(ReportMember { agent: name("vn-1"), facts }),
        Command::FenceGroup { group: name("vn-1") },
        Command::UnfenceGroup { group: name("vn-1") },
        crate::cluster::ca::commands().remove(0).1,
        crate::group::encryption::commands().remove(0).1,
        crate::audit::checkpoints::commands().remove(0).1,
        Command::CordonGroup { group: name("vn-1"), cordoned: true },
        crate::group::offline::set("vn-1", 60_000, &["ehr"]),
        crate::group::integrity::command("vn-1", &["server"], &["t_000000000001"]),
        crate::group::silence::command(&["vn-1"], &["vn-2"]),
        crate::group::reverted::found(),
        Command::ReportStep(Report {
            agent: name("vn-1"),
            operation: operation.clone(),
            step: 3,
            attempt: 2,
            direction: Direction::Undo,
            epoch: Epoch(4),
            outcome: Outcome::AlreadyTrue,
            proof: vec!["database absent".into()],
            error: String::new(),
            code: "00000".into(),
            schema_version: 6,
            schema_checksum: "c0ffee".into(),
            result: None,
        }),
        Command::TimeoutStep(Timeout {
            operation: operation.clone(),
            step: 3,
            attempt: 1,
            direction: Direction::Forward,
        }),
        Command::CancelOperation(Cancel { operation, reason: "by mistake".into() }),
        Command::AuditOnly(AuditOnly {
            action: "credential.read".into(),
            resource: AuditResource::Tenant(tenant.clone()),
            tenant: Some(tenant),
            detail: "v1 slot a".into(),
            validity: None,
        }),
        Command::RaiseVersion(RaiseVersion {
            to: 2,
            known: BTreeMap::from([
                (NodeId(1), Versions { min: 1, max: 2 }),
                (NodeId(3), Versions { min: 1, max: 3 }),
            ]),
        }),
        Command::ReportFindings(ReportFindings {
            agent: name("vn-1"),
            opened: vec![ObservedFinding {
                rule: Rule::Grant,
                tenant: Some(TenantId::from_random(1)),
                subject: "database t_000000000001: CONNECT to t_000000000002_a".into(),
                detail: "granted by somebody".into(),
            }],
            closed: vec![FindingId::from_random(3)],
        }),
        Command::RetryOperation(Retry {
            operation: OperationId::from_random(2),
            reason: "the disk has room again".into(),
        }),
        Command::SetAllowlist(SetAllowlist {
            tenant: TenantId::from_random(1),
            operation: OperationId::from_random(2),
            etag: "t_000000000001.7".into(),
            allowlist: vec![Cidr::parse("10.1.0.0/16").unwrap()],
            turn: SchedulingOptions::default(),
            ends_all: false,
        }),
        Command::ScanTenant(Scan {
            tenant: TenantId::from_random(1),
            operation: OperationId::from_random(2),
            turn: SchedulingOptions::default(),
        }),
        Command::ReportReadiness(ReportReadiness {
            agent: name("vn-1"),
            epoch: Epoch(2),
            changes: vec![ReadinessChange {
                tenant: TenantId::from_random(1),
                cause: Some(Cause::LoginRefused),
                detail: "28P01".into(),
            }],
        }),
        Command::BeginOperation(StartOperation { operation: OperationId::from_random(5) }),
        Command::ReportAlerts(ReportAlerts {
            raised: vec![RaisedAlert {
                tenant: None,
                tenants: Vec::new(),
                details: Vec::new(),
                kind: Kind::TenantsNotReady,
                subject: "vn-1".into(),
                count: 1,
                detail: "t_000000000001 turned away".into(),
            }],
            resolved: vec![AlertId::from_random(3)],
        }),
        Command::MarkDelivered(MarkDelivered { through: Revision(12), ..Default::default() }),
        Command::AcknowledgeAlert(alert::Acknowledge {
            alert: AlertId::from_random(3),
            note: "on my way".into(),
            undo: true,
        }),
        Command::TestAlert(TestAlert { note: "drill".into() }),
        crate::monitoring::mutes::commands().remove(0).1,
        configure("vn-1", "work_mem=8MB jit"),
        Command::RestartGroup { group: name("vn-1") },
        crate::fixture::standbys::confirm_admission("vn-2", reeve_domain::Revision(7)),
        advance(elect()),
        manage(Action::Switchover { target: name("vn-2") }),
        upload("a d"),
        crate::schema::migrations::golden::commands().remove(0).1,
        crate::backup::golden::commands().remove(0).1,
        crate::fixture::standbys::set_policy("vn-1", crate::fixture::standbys::every_edit("vn-2")),
        crate::group::usage::commands().remove(0).1,
        crate::stream::webhooks::commands().remove(0).1,
        crate::monitoring::receivers::commands().remove(0).1,
        crate::audit::store::commands().remove(0).1,
        crate::stream::cdc::commands().remove(0).1,
        crate::access::approvals::commands().remove(0).1,
        crate::cluster::keys::commands().remove(0).1,
        crate::access::identity::commands().remove(0).1,
        crate::access::logins::commands().remove(0).1,
        crate::tenant::maintenance::commands().remove(0).1,
        crate::tenant::adoption::commands().remove(0).1,
        Command::PushSchema(Push {
            versions: vec![Migration {
                down_file: Some(file("d")),
                has_down: true,
                ..migrations("a").remove(0)
            }],
            repeatables: migrations("r"),
            seeds: Some(migrations("s")),
            ..push_of("")
        }),
        Command::SetOperationLimits(SetLimits {
            limits: Limits { per_server: 4, per_region: 32 },
            instead_of: Some(Limits::default()),
        }),
        Command::RotateCredential(Rotate {
            tenant: TenantId::from_random(1),
            operation: OperationId::from_random(2),
            etag: "t_000000000001.7".into(),
            next: NextCredential {
                version: 2,
                slot: Slot::B,
                sealed: sealed("credential/t_000000000001/b/2"),
            },
            leaked: true,
            grace_ms: 600_000,
            turn: SchedulingOptions::default(),
        }),
        Command::ReadCredential(CredentialRead {
            tenant: TenantId::from_random(1),
            slot: Slot::A,
            version: 1,
            instance: "reeve-0123456789abcdef".into(),
        }),
        Command::AcknowledgeCredential(Acknowledge {
            tenant: TenantId::from_random(1),
            version: 2,
            instance: "reeve-0123456789abcdef".into(),
        }),
    ]
}

fn advance(transition: Transition) -> Command {
    Command::AdvanceReplication(Advance {
        group: name("vn-1"),
        planned_at: Revision(7),
        transition,
        unlogged_loss: None,
    })
}

/// Samples of the replication transitions and actions that have fields.
fn replication() -> Vec<(&'static str, Command)> {
    let promote =
        Transition::Promote { candidate: name("vn-2"), position: Lsn(500), quorum: quorum(&["vn-3"]) };
    let adopt = Transition::Adopt { primary: name("vn-2"), epoch: Epoch(3) };
    let failover = Action::Failover { target: Some(name("vn-2")), accept_data_loss: true };
    let with_loss = Advance {
        group: name("vn-1"),
        planned_at: Revision(7),
        transition: Transition::ConfirmQuorum,
        unlogged_loss: Some("the unlogged tables and sequences of cho-ray were reset".into()),
    };
    vec![
        ("AdvanceReplication.Promote", advance(promote)),
        ("AdvanceReplication.Open", advance(Transition::Open { timeline: 2 })),
        ("AdvanceReplication.ChangeQuorum", advance(Transition::ChangeQuorum(quorum(&["vn-2"])))),
        ("AdvanceReplication.SetReadable", advance(Transition::SetReadable([name("vn-2")].into()))),
        ("AdvanceReplication.Adopt", advance(adopt)),
        ("AdvanceReplication.AbandonEpoch", advance(Transition::AbandonEpoch(Epoch(3)))),
        ("AdvanceReplication.Distrust", advance(Transition::Distrust([name("vn-2")].into()))),
        ("AdvanceReplication.AwaitMembers", advance(Transition::AwaitMembers([name("vn-4")].into()))),
        (
            "AdvanceReplication.SwitchOverForUpdate",
            advance(Transition::SwitchOverForUpdate { target: name("vn-2") }),
        ),
        ("ManageReplication.ForceDurability", manage(Action::ForceDurability(Some(Durability::Available)))),
        ("AdvanceReplication.ConfirmLease", advance(Transition::ConfirmLease { length_ms: 1_000 })),
        ("AdvanceReplication.Rebuild", advance(Transition::Rebuild(name("vn-2")))),
        ("AdvanceReplication.Trust", advance(Transition::Trust(name("vn-2")))),
        ("AdvanceReplication.unlogged_loss", Command::AdvanceReplication(with_loss)),
        ("ManageReplication.SetLease", manage(Action::SetLease { length_ms: 1_000 })),
        ("ManageReplication.Failover", manage(failover)),
        ("ManageReplication.Pause", manage(Action::Pause { duration_ms: 60_000 })),
        ("ManageReplication.SetDurability", manage(Action::SetDurability(Some(Durability::Strict)))),
        ("ManageReplication.RemoveMember", manage(Action::RemoveMember(name("vn-2")))),
        ("ManageReplication.DismissWal", manage(Action::DismissWal { member: name("vn-2"), end: Lsn(500) })),
        ("ManageReplication.Reinit", manage(Action::Reinit(name("vn-2")))),
    ]
}

/// Samples of the fields that were added to existing commands.
fn grown() -> Vec<(&'static str, Command)> {
    let found = commands().into_iter().find_map(|command| match command {
        Command::Bootstrap(found) => Some(Command::Bootstrap(BootstrapCluster { version: 2, ..found })),
        _ => None,
    });
    let scheduling = SchedulingOptions { queue: true, priority: Priority::Urgent };
    let extended = commands().into_iter().filter_map(|command| match command {
        Command::CreateTenant(order) => {
            Some(("CreateTenant.turn", Command::CreateTenant(Create { turn: scheduling, ..order })))
        }
        Command::DeleteTenant(order) => {
            Some(("DeleteTenant.turn", Command::DeleteTenant(Delete { turn: scheduling, ..order })))
        }
        Command::ScanTenant(order) => {
            Some(("ScanTenant.turn", Command::ScanTenant(Scan { turn: scheduling, ..order })))
        }
        Command::SetAllowlist(order) => {
            Some(("SetAllowlist.turn", Command::SetAllowlist(SetAllowlist { turn: scheduling, ..order })))
        }
        Command::RotateCredential(order) => {
            Some(("RotateCredential.turn", Command::RotateCredential(Rotate { turn: scheduling, ..order })))
        }
        _ => None,
    });
    let ends_all = commands().into_iter().find_map(|command| match command {
        Command::SetAllowlist(order) => Some(Command::SetAllowlist(SetAllowlist { ends_all: true, ..order })),
        _ => None,
    });
    let former = commands().into_iter().find_map(|command| match command {
        Command::MintToken(order) => Some(Command::MintToken(MintToken { former: Some(NodeId(2)), ..order })),
        _ => None,
    });
    let unusable = commands().into_iter().find_map(|command| match command {
        Command::ReportMember(mut order) => {
            order.facts.unusable_channels = [(name("ehr"), "version 2 is missing".to_owned())].into();
            Some(Command::ReportMember(order))
        }
        _ => None,
    });
    let schemas = commands().into_iter().find_map(|command| match command {
        Command::ReportMember(mut order) => {
            let folders = [(name("ehr"), 6)].into();
            order.facts.schemas = Some(Support { folders });
            Some(Command::ReportMember(order))
        }
        _ => None,
    });
    let claims = commands().into_iter().find_map(|command| match command {
        Command::UpdateTenant(order) => Some(Command::UpdateTenant(Update {
            claims: Some(vec![Claim::header("x-tenant: cho-ray").unwrap()]),
            ..order
        })),
        _ => None,
    });
    let certificate = Command::AuditOnly(AuditOnly {
        action: "certificate.issue".into(),
        resource: AuditResource::Principal(ADMIN.into()),
        tenant: None,
        detail: "serial 01 client".into(),
        validity: Some(Validity { issued: Stamp(1_000), expires: Stamp(2_000) }),
    });
    let mut grown: Vec<_> = extended.collect();
    grown.push(("Witness.validity", certificate));
    grown.push(("UpdateTenant.claims", claims.unwrap()));
    grown.extend(commands().into_iter().filter_map(|command| match command {
        Command::ReportMember(mut order) => {
            order.facts.config = Some(status(&[("work_mem", SettingState::PendingRestart)]));
            order.facts.icu_locales = true;
            Some(("ReportMember.config", Command::ReportMember(order)))
        }
        Command::CreateTenant(mut order) => {
            order.locale = Some("vi-VN".into());
            Some(("CreateTenant.locale", Command::CreateTenant(order)))
        }
        _ => None,
    }));
    grown.extend(crate::backup::database_settings::commands());
    grown.extend(crate::schema::migrations::histories::commands());
    grown.extend(commands().into_iter().filter_map(|command| match command {
        Command::ReportMember(mut order) => {
            let config = order.facts.config.get_or_insert_default();
            (config.programs_replaced, config.lowers_limits) = (true, true);
            Some(("ReportMember.programs_replaced", Command::ReportMember(order)))
        }
        Command::CreateTenant(mut order) => {
            order.zone = Some(name("hanoi-a"));
            Some(("CreateTenant.zone", Command::CreateTenant(order)))
        }
        _ => None,
    }));
    grown.extend(crate::cluster::ca::commands().into_iter().skip(1));
    grown.extend(crate::group::encryption::commands().into_iter().skip(1));
    grown.extend(crate::audit::checkpoints::commands().into_iter().skip(1));
    grown.extend(commands().into_iter().find_map(|command| match command {
        Command::Bootstrap(mut order) => {
            (order.root_ca_key, order.version) = (Some(sealed("root")), 10);
            Some(("Found.root_ca_key", Command::Bootstrap(order)))
        }
        _ => None,
    }));
    grown.extend(replication());
    grown.extend(crate::relocation::upgrade::golden_commands());
    grown.extend(crate::relocation::consequences::golden_commands());
    grown.extend(crate::tenant::slots::golden_commands());
    grown.extend(crate::backup::golden::commands().into_iter().skip(1));
    grown.extend(crate::schema::migrations::golden::commands().into_iter().skip(1));
    grown.extend(crate::group::usage::commands().into_iter().skip(1));
    grown.extend(crate::tenant::configure::commands());
    grown.extend(crate::stream::webhooks::commands().into_iter().skip(1));
    grown.extend(crate::stream::webhooks::commands_of_0_3());
    grown.push(("Webhook.Report.failed_test", crate::stream::webhooks::report_of_failed_test()));
    grown.extend(crate::monitoring::receivers::commands().into_iter().skip(1));
    grown.extend(crate::audit::store::commands().into_iter().skip(1));
    grown.extend(crate::stream::cdc::commands().into_iter().skip(1));
    grown.extend(crate::access::approvals::commands().into_iter().skip(1));
    grown.push(("Policy.request_in_words", crate::access::approvals::request_in_words()));
    grown.push(("Policy.request_with_call", crate::access::approvals::request_with_call()));
    grown.push(("Policy.request_with_basis", crate::access::approvals::request_with_basis()));
    grown.push(("Identity.clear_profile", crate::access::people::clear_admin()));
    grown.extend(crate::cluster::keys::commands().into_iter().skip(1));
    grown.extend(crate::audit::regions::commands());
    grown.extend(crate::audit::copies::commands());
    grown.extend(crate::access::enrollment::commands());
    grown.extend(crate::access::people::commands());
    grown.extend(crate::access::limited::commands());
    grown.extend(crate::access::revocation::commands());
    grown.extend(crate::access::identity::commands().into_iter().skip(1));
    grown.extend(crate::access::logins::commands().into_iter().skip(1));
    grown.push(crate::access::logins::repair_command());
    grown.extend(crate::tenant::maintenance::commands().into_iter().skip(1));
    grown.extend(crate::tenant::adoption::commands().into_iter().skip(1));
    grown.extend(commands().into_iter().find_map(|command| match command {
        Command::ReportMember(mut order) => {
            order.facts.replication = true;
            Some(("ReportMember.replication", Command::ReportMember(order)))
        }
        _ => None,
    }));
    grown.extend(crate::fixture::external::commands());
    grown.extend(crate::group::taken_over::commands());
    grown.extend(crate::monitoring::mutes::commands().into_iter().skip(1));
    let slow = vec![reeve_domain::group::policy::Edit::SlowStatements(Some(500))];
    grown.push(("SetGroupPolicy.slow_statements", crate::fixture::standbys::set_policy("vn-1", slow)));
    grown.extend(commands().into_iter().find_map(|command| match command {
        Command::ReportAlerts(mut order) => {
            order.raised[0].tenants = [1, 2].map(reeve_domain::TenantId::from_random).to_vec();
            Some(("ReportAlerts.tenants", Command::ReportAlerts(order)))
        }
        _ => None,
    }));
    grown.extend(commands().into_iter().find_map(|command| match command {
        Command::ReportAlerts(mut order) => {
            order.raised[0].tenant = Some(reeve_domain::TenantId::from_random(1));
            Some(("ReportAlerts.tenant", Command::ReportAlerts(order)))
        }
        _ => None,
    }));
    let not_blocked = [TenantId::from_random(1)].into();
    let confirm = Confirm { agent: name("vn-2"), revision: Revision(7), not_blocked };
    grown.push(("ConfirmAdmission.not_blocked", Command::ConfirmAdmission(confirm)));
    grown.push(("ReportMember.schemas", schemas.unwrap()));
    grown.push(("ReportMember.unusable_channels", unusable.unwrap()));
    grown.push(("MintToken.former", former.unwrap()));
    grown.push(("Found.version", found.unwrap()));
    grown.push(("SetAllowlist.ends_all", ends_all.unwrap()));
    grown
}

fn entry(command: Command) -> Entry {
    Entry {
        format: FORMAT,
        stamp: Stamp(1_700_000_000_000),
        actor: Actor::Principal(ADMIN.into()),
        principal_rev: 2,
        policy_rev: 1,
        request: Some(Key { id: RequestId::parse("r-1").unwrap(), hash: [7; 32] }),
        seed: Seed {
            salt: [5; 16],
            personal: Some(sealed("audit/fleet")),
            reason: "because".into(),
            trace_id: "t-1".into(),
            certificate: Some([6; 32]),
            approval: None,
        },
        command,
    }
}

/// Every command must have a golden file, and every golden file must still be readable.
#[test]
fn every_released_command_is_read_as_it_was_written() {
    let mut names = BTreeSet::new();
    for command in commands() {
        let variant = version::name(&command);
        assert_eq!(variant, gold::variant_name(&command));
        gold::check(&format!("v1/{variant}"), &entry(command));
        names.insert(variant);
    }
    let known: BTreeSet<String> = gold::command_variants().into_iter().map(str::to_owned).collect();
    assert_eq!(names, known, "a command has no golden file");
    let files = std::fs::read_dir(gold::folder().join("v1")).unwrap().count();
    assert_eq!(files, names.len(), "a golden file has no command");
    for (what, command) in grown() {
        gold::check(&format!("grown/{what}"), &entry(command));
    }
}

/// `since.txt` lists every field and variant of a log entry, with the first cluster version that may write it.
/// If you add a field or variant, this test fails until you list it there. That forces you to choose its version.
#[test]
fn every_field_and_variant_has_a_first_cluster_version() {
    let path = gold::folder().join("since.txt");
    let mut known: BTreeMap<String, u32> = BTreeMap::new();
    for line in std::fs::read_to_string(&path).unwrap_or_default().lines() {
        let (since, what) = line.split_once(' ').unwrap();
        known.insert(what.to_owned(), since.parse().unwrap());
    }
    let mut written: BTreeMap<String, u32> = BTreeMap::new();
    for command in commands().into_iter().chain(grown().into_iter().map(|(_, command)| command)) {
        // Below the supported version, only commands whose fields have never changed are proposed.
        let since = version::since(&command).max(version::SUPPORTED);
        for path in gold::paths(&entry(command)) {
            let least = written.entry(path).or_insert(since);
            *least = since.min(*least);
        }
    }
    for variant in variants() {
        written.entry(variant).or_insert(Versions::KNOWN.max);
    }
    if gold::updates() {
        let newest = Versions::KNOWN.max;
        written.keys().for_each(|what| {
            known.entry(what.clone()).or_insert(newest);
        });
        let lines: Vec<String> = known.iter().map(|(what, since)| format!("{since} {what}")).collect();
        std::fs::write(&path, lines.join("\n") + "\n").unwrap();
    }
    for (what, proposed) in &written {
        let since = known.get(what).unwrap_or_else(|| panic!("{what} has no line in since.txt"));
        assert!(
            since <= proposed,
            "{what} needs version {since}, but version::since allows its command at version {proposed}"
        );
    }
    let gone: Vec<&String> = known.keys().filter(|what| !written.contains_key(*what)).collect();
    assert!(gone.is_empty(), "old logs may hold {gone:?}, but this program no longer reads them");
}

fn variants() -> Vec<String> {
    fn of<T: serde::de::DeserializeOwned>(name: &str) -> Vec<String> {
        let all = gold::variants::<T>().into_iter();
        all.map(|variant| format!("{name}::{variant}")).collect()
    }
    [
        gold::command_variants().into_iter().map(|variant| format!("Command::{variant}")).collect(),
        of::<Actor>("Actor"),
        of::<reeve_domain::access::principal::JoinKind>("Expect"),
        of::<Claim>("Claim"),
        of::<Direction>("Direction"),
        of::<Outcome>("Outcome"),
        of::<Role>("Role"),
        of::<Setting>("Setting"),
        of::<SettingState>("SettingState"),
        of::<reeve_domain::tenant::Class>("Class"),
        // The list also covers the enums that end up in State or in the archive when an entry is applied.
        of::<reeve_domain::Answer>("Answer"),
        of::<reeve_domain::Event>("Event"),
        of::<reeve_domain::Refusal>("Refusal"),
        of::<reeve_domain::machine::operation::Goal>("Goal"),
        of::<reeve_domain::machine::operation::Kind>("Kind"),
        of::<reeve_domain::machine::operation::Status>("operation::Status"),
        of::<reeve_domain::machine::operation::StepState>("StepState"),
        of::<reeve_domain::machine::operation::StepAssignee>("Addressee"),
        of::<reeve_domain::machine::operation::Wait>("Wait"),
        of::<reeve_domain::group::MemberStatus>("MemberStatus"),
        of::<reeve_domain::access::role::Scope>("Scope"),
        of::<reeve_domain::tenant::AccessMode>("AccessMode"),
        of::<Slot>("Slot"),
        of::<reeve_domain::tenant::Status>("tenant::Status"),
        of::<Rule>("Rule"),
        of::<reeve_domain::machine::operation::DesiredChange>("Wanted"),
        of::<Priority>("Priority"),
        of::<Cause>("Cause"),
        of::<Transition>("Transition"),
        of::<reeve_domain::backup::Command>("backup::Command"),
        // These are stored as backup commands.
        of::<reeve_domain::relocation::Command>("backup::Command"),
        of::<reeve_domain::machine::operation::Task>("Task"),
        of::<reeve_domain::machine::operation::StepResult>("StepResult"),
        of::<Action>("replication::Action"),
        of::<Durability>("Durability"),
        of::<reeve_domain::group::replication::Cause>("replication::Cause"),
        of::<reeve_domain::group::replication::Phase>("Phase"),
    ]
    .concat()
}

#[test]
fn updates_are_validated_and_a_revocation_takes_effect() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.create(1, "cho-ray", "vn", None);
    let tenant = TenantId::from_random(1);
    let etag = world.state.tenants[&tenant].etag();
    let update = |etag: String, beds: usize| {
        Command::UpdateTenant(Update {
            tenant: TenantId::from_random(1),
            etag,
            display_name: Some("Chợ Rẫy".into()),
            labels: Some((0..beds).map(|i| (format!("l{i}"), "x".into())).collect()),
            settings: Some(BTreeMap::from([("beds".into(), Setting::Int(900))])),
            claims: None,
        })
    };
    assert!(
        world.propose(update(etag.clone(), 100)).outcome.is_err(),
        "an update with too many labels must fail"
    );
    assert!(world.propose(update(etag.clone(), 2)).outcome.is_ok());
    assert!(world.propose(update(etag, 2)).outcome.is_err(), "an update with a stale etag must fail");
    let changed = &world.state.tenants[&tenant];
    assert_eq!((changed.display_name.as_str(), changed.labels.len()), ("Chợ Rẫy", 2));

    let region = Region { name: name("eu"), display_name: String::new() };
    assert!(world.propose(Command::CreateRegion(region.clone())).outcome.is_ok());
    assert!(world.propose(Command::CreateRegion(region)).outcome.is_err());
    assert!(world.propose(Command::RemoveNode { node: NodeId(9) }).outcome.is_err());
    assert!(
        world.propose(Command::RemoveNode { node: NodeId(1) }).outcome.is_err(),
        "the only node cannot be removed"
    );

    // A command is refused if its principal is revoked between proposing and applying the command.
    world.mint("00000000000a", Role::Admin, "bo", None);
    world.redeem("00000000000a", 9, 1, JoinKind::ServiceOrPerson);
    let bo = "spiffe://hospital/person/bo";
    let late = world.entry(Actor::Principal(bo.into()), None, Command::FenceGroup { group: name("vn-1") });
    world.propose(Command::RevokePrincipal { principal: bo.into() });
    let applied = world.run(late);
    assert_eq!(
        applied.outcome.unwrap_err().to_string(),
        format!("the rights of {bo} have changed; sign in again")
    );
    let stranger = Actor::Principal("spiffe://hospital/person/eve".into());
    assert!(world.propose_as(stranger, Command::FenceGroup { group: name("vn-1") }).outcome.is_err());
    let second = world.found(&["us"]);
    assert!(second.outcome.is_err(), "a cluster is bootstrapped only once");
}
