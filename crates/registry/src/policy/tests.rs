//! Tests of the action tables, and of proposals that the leader must reject.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use reeve_domain::access::principal::{self, MintToken};
use reeve_domain::access::role::{Action, Role, Scope, allows, allows_on_own_preview};
use reeve_domain::audit::Seed;
use reeve_domain::backup::mask::copy::TenantCopy;
use reeve_domain::group::{Facts, ReportMember};
use reeve_domain::ids::TokenId;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::values::Name;
use reeve_domain::{Actor, Command, Entry, NodeId, Refusal, Stamp, State, TenantId};
use reeve_pki::{ConnectionHandle, Peer, SpiffeId};
use reeve_proto::Rpc;

use super::*;
use reeve_consensus::ForwardedProposal;

/// The roles that may call each RPC: `n`ode, a`g`ent, `s`ervice, `o`perator, a`u`ditor, `a`dmin. `-` means denied.
/// The other roles have lists in `narrow_roles`.
const MATRIX: &str = include_str!("../../tests/golden/permissions.txt");

const LETTERS: [(Role, char); 6] = [
    (Role::Node, 'n'),
    (Role::Agent, 'g'),
    (Role::Service, 's'),
    (Role::Operator, 'o'),
    (Role::Auditor, 'u'),
    (Role::Admin, 'a'),
];

/// Whether `MATRIX` allows a role to call an RPC.
pub(crate) fn may_call(role: Role, rpc: Rpc) -> bool {
    let row = MATRIX.lines().find(|line| line.split_whitespace().next() == Some(rpc.path()));
    let letters = row.and_then(|row| row.split_whitespace().nth(1));
    let letters = letters.unwrap_or_else(|| panic!("{} has no row", rpc.path()));
    LETTERS.iter().any(|(known, letter)| *known == role && letters.contains(*letter))
}

#[test]
fn each_kind_of_change_is_an_action_of_its_own() {
    let mut seen = BTreeSet::new();
    // Each of these RPCs shares the action of an equivalent RPC: creating a join token, revoking a principal,
    // reading rows or adopting a database.
    let shared = [
        Rpc::IdentityRevokeApiToken,
        Rpc::IdentityCreateEnrollmentToken,
        Rpc::IdentityRevokeEnrollmentToken,
        Rpc::UsageReadErrors,
        Rpc::TenantListServerDatabases,
        Rpc::TenantGetAdoptionPlans,
    ];
    for rpc in Rpc::ALL.iter().filter(|rpc| is_change(action(**rpc)) && !shared.contains(rpc)) {
        assert!(seen.insert(policy_action(*rpc)), "{rpc:?} shares its action");
    }
    for row in actions::variants() {
        assert!(seen.insert(row.name), "{} is also a call's action", row.name);
    }
}

fn id(role: Role) -> &'static str {
    match role {
        Role::Node => "spiffe://hospital/node/1",
        Role::Agent => "spiffe://hospital/agent/vn-1",
        Role::Service => "spiffe://hospital/svc/ehr",
        Role::Operator => "spiffe://hospital/person/lan",
        Role::Auditor => "spiffe://hospital/person/minh",
        Role::Admin => "spiffe://hospital/person/root",
        Role::Deployer => "spiffe://hospital/person/ci",
        Role::Provisioner => "spiffe://hospital/person/signup",
        Role::Reader => "spiffe://hospital/person/report",
    }
}

fn caller(id: &str) -> Caller {
    let address: SocketAddr = "10.0.0.9:5000".parse().unwrap();
    Caller::new(Some(SpiffeId::parse(id).unwrap()), Some([7; 32]), address)
}

fn state() -> State {
    let mut state = State::default();
    state.cluster.name = "hospital".into();
    state.cluster.id = "c1".into();
    state.policy_rev = 1;
    state.cluster.version = reeve_domain::cluster::version::SUPPORTED;
    for role in Role::ALL {
        principal::admit(&mut state, Stamp(1), id(role), role, Scope::Fleet);
    }
    state
}

/// Run this test with `UPDATE=1` to add rows for new RPCs to the golden file. Existing rows are never changed or
/// removed.
#[test]
fn each_roles_permissions_match_the_golden_file() {
    let state = state();
    let mut rpcs = Rpc::ALL.to_vec();
    rpcs.sort_by_key(|rpc| {
        MATRIX
            .lines()
            .position(|line| line.split_whitespace().next() == Some(rpc.path()))
            .unwrap_or(usize::MAX)
    });
    let mut found = String::new();
    for rpc in rpcs {
        let may: String = LETTERS
            .into_iter()
            .map(|(role, letter)| match decide(&state, &caller(id(role)), action(rpc), None) {
                Ok(_) => letter,
                Err(Denied::WrongRole { .. }) => '-',
                Err(other) => panic!("{} {other:?}", rpc.path()),
            })
            .collect();
        found.push_str(&format!("{:<46} {may}\n", rpc.path()));
    }
    if std::env::var_os("UPDATE").is_some() && found != MATRIX && found.starts_with(MATRIX) {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/permissions.txt");
        std::fs::write(path, found).unwrap();
    } else {
        assert_eq!(found, MATRIX);
    }
}

#[test]
fn re_enrolling_a_revoked_principal_does_not_revive_its_old_certificates() {
    let mut state = state();
    let ehr = id(Role::Service);
    let enrolled = |seconds: u64| Peer {
        spiffe: Some(SpiffeId::parse(ehr).unwrap()),
        cert_sha256: Some([7; 32]),
        issued: Some(UNIX_EPOCH + Duration::from_secs(seconds)),
        addr: "10.0.0.9:5000".parse().unwrap(),
        excess: None,
        line: ConnectionHandle::default(),
    };
    let knows = |state: &State, seconds| {
        decide(state, &Caller::of(&enrolled(seconds)), Action::UseOwnIdentity, None).is_ok()
    };
    let enrol = |state: &mut State, seconds: u64| {
        principal::admit(state, Stamp(1_000 * seconds), ehr, Role::Service, Scope::Fleet);
    };
    enrol(&mut state, 100);
    assert!(knows(&state, 50), "enrolling a second replica keeps the first replica's certificate valid");
    principal::revoke(&mut state, ehr).unwrap();
    assert!(!knows(&state, 50));
    enrol(&mut state, 200);
    assert!(!knows(&state, 50) && knows(&state, 200), "the old certificate is refused");
    enrol(&mut state, 300);
    assert!(!knows(&state, 50) && knows(&state, 200), "the old certificate is still refused");
}

#[test]
fn callers_without_a_certificate_and_revoked_callers_are_denied() {
    let mut state = state();
    let nobody = Caller::new(None, None, "10.0.0.9:1".parse().unwrap());
    assert!(matches!(decide(&state, &nobody, Action::UseOwnIdentity, None), Err(Denied::NoIdentity)));
    let stranger = caller("spiffe://hospital/svc/stranger");
    assert!(matches!(decide(&state, &stranger, Action::UseOwnIdentity, None), Err(Denied::Unknown(_))));
    principal::revoke(&mut state, id(Role::Service)).unwrap();
    let gone = decide(&state, &caller(id(Role::Service)), Action::UseOwnIdentity, None);
    assert!(matches!(gone, Err(Denied::Revoked(_))));
}

fn proposal(permit: &Permit, command: Command) -> ForwardedProposal {
    let entry = Entry {
        format: FORMAT,
        stamp: Stamp(0),
        actor: permit.actor.clone(),
        principal_rev: permit.principal_rev,
        policy_rev: permit.policy_rev,
        request: None,
        seed: Seed {
            certificate: permit.caller.as_ref().and_then(|caller| caller.certificate),
            ..Seed::default()
        },
        command,
    };
    ForwardedProposal { caller: leader_check::pack(permit).unwrap(), entry }
}

fn permit(state: &State, role: Role, action: Action) -> Permit {
    decide(state, &caller(id(role)), action, None).unwrap()
}

fn credential_read(tenant: &TenantId) -> Command {
    Command::AuditOnly(AuditOnly {
        action: CREDENTIAL_READ.into(),
        resource: AuditResource::Tenant(tenant.clone()),
        tenant: Some(tenant.clone()),
        detail: String::new(),
        validity: None,
    })
}

fn fence() -> Command {
    Command::FenceGroup { group: Name::parse("g1").unwrap() }
}

#[test]
fn the_leader_derives_the_action_from_the_command() {
    let state = state();
    let harmless = permit(&state, Role::Service, Action::UseOwnIdentity);
    let smuggled = LeaderCheck.admit(&state, &proposal(&harmless, fence()));
    assert_eq!(smuggled, Err(Refusal::PrincipalRevoked(id(Role::Service).into())));
    let operator = permit(&state, Role::Operator, Action::ChangeGroup);
    assert_eq!(LeaderCheck.admit(&state, &proposal(&operator, fence())), Ok(()));
}

#[test]
fn the_leader_requires_the_actor_to_be_the_authenticated_caller() {
    let state = state();
    let operator = permit(&state, Role::Operator, Action::ChangeGroup);
    let mut posed = proposal(&operator, fence());
    posed.entry.actor = Actor::Principal(id(Role::Admin).into());
    assert!(LeaderCheck.admit(&state, &posed).is_err());
    let mut unseen = proposal(&operator, fence());
    unseen.caller.clear();
    assert!(LeaderCheck.admit(&state, &unseen).is_err());
    let mut swapped = proposal(&operator, fence());
    swapped.entry.seed.certificate = Some([8; 32]);
    assert!(LeaderCheck.admit(&state, &swapped).is_err());
}

#[test]
fn actors_that_are_not_principals_cannot_propose_a_principals_commands() {
    let state = state();
    let joiner = for_joiner(&state, &Caller::new(None, None, "10.0.0.9:1".parse().unwrap()));
    for actor in [Actor::Controller, Actor::FirstNode, Actor::Joiner] {
        for command in [fence(), credential_read(&TenantId::from_random(1))] {
            let mut posed = proposal(&joiner, command);
            posed.entry.actor = actor.clone();
            assert!(LeaderCheck.admit(&state, &posed).is_err(), "{actor:?}");
        }
    }
}

#[test]
fn the_leader_refuses_a_caller_revoked_after_authorization() {
    let before = state();
    let operator = permit(&before, Role::Operator, Action::ChangeGroup);
    let mut after = before.clone();
    principal::revoke(&mut after, id(Role::Operator)).unwrap();
    let refused = LeaderCheck.admit(&after, &proposal(&operator, fence()));
    assert_eq!(refused, Err(Refusal::PrincipalRevoked(id(Role::Operator).into())));
}

#[test]
fn only_a_node_that_was_given_the_root_key_recovers_an_admin() {
    let state = state();
    let mint = |role| {
        Command::MintToken(principal::MintToken {
            id: reeve_domain::ids::TokenId::parse("00000000000a").unwrap(),
            secret_hash: [1; 32],
            role,
            name: Name::parse("ann").unwrap(),
            region: None,
            group: None,
            tenants: Default::default(),
            ttl_ms: 1_000,
            former: None,
            external: false,
            take_over: false,
        })
    };
    let record = Command::AuditOnly(AuditOnly {
        action: super::ADMIN_RECOVER.into(),
        resource: AuditResource::Principal("ann".into()),
        tenant: None,
        detail: String::new(),
        validity: None,
    });
    let with_key = |role| super::for_root_key(&state, &caller(id(role))).unwrap();
    for (permit, expected) in [
        (with_key(Role::Node), [true, true, false]),
        (with_key(Role::Service), [false; 3]),
        (permit(&state, Role::Node, Action::UseOwnIdentity), [false; 3]),
        (permit(&state, Role::Admin, Action::ChangeAccess), [true, false, true]),
    ] {
        let commands = [mint(Role::Admin), record.clone(), mint(Role::Service)];
        let admitted = commands.map(|command| LeaderCheck.admit(&state, &proposal(&permit, command)).is_ok());
        assert_eq!(admitted, expected, "{permit:?}");
    }
}

#[test]
fn an_agent_may_report_only_about_itself() {
    let state = state();
    let agent = permit(&state, Role::Agent, Action::ServeAsAgent);
    let report = |name: &str| {
        Command::ReportMember(ReportMember { agent: Name::parse(name).unwrap(), facts: Facts::default() })
    };
    assert_eq!(LeaderCheck.admit(&state, &proposal(&agent, report("vn-1"))), Ok(()));
    assert!(LeaderCheck.admit(&state, &proposal(&agent, report("vn-2"))).is_err());
    let admin = permit(&state, Role::Admin, Action::ChangeCluster);
    assert!(LeaderCheck.admit(&state, &proposal(&admin, report("vn-1"))).is_err());
}

#[test]
fn a_node_may_remove_only_itself_and_admit_only_its_successor() {
    let state = state();
    let node = permit(&state, Role::Node, Action::UseOwnIdentity);
    let remove_node = |id| Command::RemoveNode { node: NodeId(id) };
    let invite = |role, former: Option<u64>| {
        Command::MintToken(MintToken {
            id: TokenId::from_random(1),
            secret_hash: [7; 32],
            role,
            name: Name::parse("node").unwrap(),
            region: None,
            group: None,
            tenants: BTreeSet::new(),
            ttl_ms: 1,
            former: former.map(NodeId),
            external: false,
            take_over: false,
        })
    };
    for (command, may) in [
        (remove_node(1), true),
        (remove_node(2), false),
        (invite(Role::Node, Some(1)), true),
        (invite(Role::Node, Some(2)), false),
        (invite(Role::Node, None), false),
        (invite(Role::Admin, Some(1)), false),
    ] {
        assert_eq!(leader_check::covers(&node, &command), may, "{command:?}");
        let admitted = LeaderCheck.admit(&state, &proposal(&node, command.clone()));
        assert_eq!(admitted.is_ok(), may, "{command:?}");
    }
    let service = permit(&state, Role::Service, Action::UseOwnIdentity);
    assert!(!leader_check::covers(&service, &remove_node(1)));
    assert!(LeaderCheck.admit(&state, &proposal(&service, remove_node(1))).is_err());
    let admin = permit(&state, Role::Admin, Action::ChangeCluster);
    assert!(leader_check::covers(&admin, &remove_node(2)));
    assert_eq!(LeaderCheck.admit(&state, &proposal(&admin, remove_node(2))), Ok(()));
}

#[test]
fn a_permit_is_for_one_action_and_one_tenant() {
    let mut state = state();
    let (own, other) = (TenantId::from_random(1), TenantId::from_random(2));
    let scope = Scope::Tenants([own.clone()].into());
    principal::admit(&mut state, Stamp(2), id(Role::Service), Role::Service, scope);
    let service = caller(id(Role::Service));
    let permit = decide(&state, &service, Action::ReadCredential, Some(&own)).unwrap();
    assert!(leader_check::covers(&permit, &credential_read(&own)));
    assert!(!leader_check::covers(&permit, &credential_read(&other)));
    assert!(!leader_check::covers(&permit, &fence()));

    let posed = proposal(&permit, credential_read(&other));
    assert!(matches!(LeaderCheck.admit(&state, &posed), Err(Refusal::TenantNotFound(_))));
    assert!(matches!(
        decide(&state, &service, Action::ReadCredential, Some(&other)),
        Err(Denied::OutOfScope)
    ));
}

#[test]
fn only_its_owner_gains_permissions_on_a_preview() {
    let mut state = state();
    let [real, of_deployer, of_operator, of_reader] = [1, 2, 3, 4].map(TenantId::from_random);
    for (preview, role) in
        [(&of_deployer, Role::Deployer), (&of_operator, Role::Operator), (&of_reader, Role::Reader)]
    {
        let preview_owner = Some(id(role).to_owned());
        let copy = TenantCopy { original: real.clone(), masked: true, expires: None, preview_owner };
        state.masks.copies.insert(preview.clone(), copy);
    }
    for (role, action, expected) in [
        (Role::Deployer, Action::DeleteTenant, [false, false, true, false, false]),
        (Role::Deployer, Action::CreateReadOnlyLogin, [false, false, true, false, false]),
        (Role::Deployer, Action::CreateReadWriteLogin, [false, false, true, false, false]),
        (Role::Deployer, Action::ExportTenant, [false; 5]),
        (Role::Operator, Action::CreateReadWriteLogin, [false, false, false, true, false]),
        (Role::Reader, Action::CreateReadWriteLogin, [false; 5]),
    ] {
        let tenants = [None, Some(&real), Some(&of_deployer), Some(&of_operator), Some(&of_reader)];
        let permitted = tenants.map(|tenant| decide(&state, &caller(id(role)), action, tenant).is_ok());
        assert_eq!(permitted, expected, "{role:?} {action:?}");
    }
    // Restoring and erasing have the same permission as deleting.
    let deployer = caller(id(Role::Deployer));
    assert!(authorize_call(&state, &deployer, Rpc::TenantDeleteTenant).is_ok());
    for rpc in [Rpc::BackupRestoreTenant, Rpc::ErasureEraseTenant, Rpc::LoginRecordRepair] {
        assert!(matches!(authorize_call(&state, &deployer, rpc), Err(Denied::WrongCall { .. })), "{rpc:?}");
    }
}

#[test]
fn the_leader_refuses_a_command_that_a_narrow_role_has_only_the_permission_for() {
    let (state, tenant) = (state(), TenantId::from_random(1));
    for (role, is_admitted) in [(Role::Operator, true), (Role::Deployer, false)] {
        let permit = decide(&state, &caller(id(role)), Action::ChangeTenant, Some(&tenant)).unwrap();
        let suspend = Command::SuspendTenant { tenant: tenant.clone(), etag: String::new() };
        assert_eq!(LeaderCheck.admit(&state, &proposal(&permit, suspend)).is_ok(), is_admitted);
        assert_eq!(narrow_roles::may_take(role, "tenant.suspend"), is_admitted);
        assert!(
            narrow_roles::may_take(role, "rollout.start") && narrow_roles::may_take(role, "rollout.abort")
        );
    }
}

#[test]
fn only_services_and_agents_may_read_secrets() {
    for role in Role::ALL {
        let reads = allows(role, action(Rpc::ResolverGetCredential));
        assert_eq!(reads, matches!(role, Role::Service | Role::Agent), "{role:?}");
    }
}

#[test]
fn the_api_page_lists_the_roles_that_may_make_each_call() {
    let mut calls = std::collections::BTreeMap::<_, Vec<_>>::new();
    for rpc in Rpc::ALL {
        let (service, call) = rpc.path().trim_start_matches("/reeve.v1.").split_once('/').unwrap();
        let action = super::action(*rpc);
        let roles =
            Role::ALL.into_iter().filter(|role| allows(*role, action) && narrow_roles::may_call(*role, *rpc));
        let roles: Vec<_> = roles.map(Role::as_str).collect();
        let mut who = match action {
            Action::Join if service == "IdentityService" => "anyone".to_owned(),
            Action::Join => "anyone with a join token".to_owned(),
            Action::CreateReadOnlyLogin => {
                format!("{}; operator and auditor with approval", roles.join(", "))
            }
            _ if roles.len() == Role::ALL.len() => "every role".to_owned(),
            _ => roles.join(", "),
        };
        let owners = Role::ALL
            .into_iter()
            .filter(|role| allows_on_own_preview(*role, action) && narrow_roles::may_call(*role, *rpc));
        let owners: Vec<_> = owners.map(Role::as_str).collect();
        if !owners.is_empty() && ![Rpc::UsageReadErrors, Rpc::LoginRecordRepair].contains(rpc) {
            who += &format!("; {} for their own previews", owners.join(" and "));
        }
        calls.entry((service, who)).or_default().push(call);
    }
    let rows = calls
        .iter()
        .map(|((service, who), calls)| format!("| `{service}` | `{}` | {who} |", calls.join("`, `")));
    reeve_local::docs::check("reference/api.md", |page| {
        reeve_local::docs::with_rows(page, "Calls and permissions", rows)
    })
    .unwrap();
}
