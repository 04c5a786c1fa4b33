//! Tests a registry restore that merges the agents' records into the snapshot. The records recover changes that were
//! made after the snapshot. A tenant with conflicting data is fenced.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use reeve_domain::audit::Verifier;
use reeve_domain::cluster::agent_record::{
    HostedTenant, NUMBER_MAX, Statement, StatementBody, Subject, has_same_record, of_group, of_tenant,
    state_to,
};
use reeve_domain::cluster::registry_restore::{
    ConflictCause, Restore, RestoreOutcome, RestoredState, restore,
};
use reeve_domain::machine::operation::Outcome;
use reeve_domain::tenant::{AccessMode, Setting, Status, Tenant, Update, resolve};
use reeve_domain::values::{Claim, Domain};
use reeve_domain::{Command, Epoch, PlacementNumber, Revision, Stamp, State, TenantId};

use crate::fixture::{TestCluster, name, sealed};

/// Simulates the record stores of all agents. Each agent keeps the newest record about each tenant or group.
#[derive(Clone, Default)]
struct AgentStore {
    records: BTreeMap<(String, Subject), Statement>,
    /// The State at the last call of `hear`.
    seen: State,
}

impl AgentStore {
    /// Stores a record of everything that has changed, as an agent's session would.
    fn hear(&mut self, state: &State) {
        for group in state.groups.values() {
            let mut bodies: Vec<(Revision, StatementBody)> = of_group(state, group).into_iter().collect();
            let known = self.records.keys().filter_map(|(agent, subject)| match subject {
                Subject::Tenant(id) if *agent == group.primary.as_str() => Some(id.clone()),
                _ => None,
            });
            let placed = state.placed.get(&group.name).into_iter().flatten().cloned();
            let ids: BTreeSet<TenantId> = known.chain(placed).collect();
            let is_changed = |id: &&TenantId| match (self.seen.tenants.get(*id), state.tenants.get(*id)) {
                (Some(seen), Some(now)) => !has_same_record(seen, now),
                _ => true,
            };
            bodies.extend(ids.iter().filter(is_changed).filter_map(|id| of_tenant(state, &group.name, id)));
            for body in bodies {
                let statement = state_to(state, &group.primary, state.clock, body);
                let key = (group.primary.to_string(), statement.body.subject());
                if self
                    .records
                    .get(&key)
                    .is_none_or(|known| known.revision < statement.revision && !is_gone(known))
                {
                    self.records.insert(key, statement);
                }
            }
        }
        self.seen = state.clone();
    }

    fn all(&self) -> Vec<Statement> {
        self.records.values().cloned().collect()
    }
}

fn is_gone(statement: &Statement) -> bool {
    matches!(statement.body, StatementBody::Gone(_))
}

fn order(statements: Vec<Statement>) -> Restore {
    let ids = statements.iter().filter_map(|statement| match statement.body.subject() {
        Subject::Tenant(id) => Some(id),
        Subject::Group(_) => None,
    });
    Restore {
        cluster_id: "c-2".into(),
        api_address: "127.0.0.1:8400".into(),
        peer_address: "127.0.0.1:8401".into(),
        admin: "spiffe://hospital/person/vera".into(),
        salt: [7; 16],
        reason: "from a copy".into(),
        audit_keys: ids.map(|id| (id.clone(), sealed(&format!("audit_key/{id}")))).collect(),
        agent_records: statements,
        seed: [9; 16],
    }
}

pub(crate) fn merged(snapshot: &State, statements: Vec<Statement>) -> (State, RestoredState) {
    let mut state = snapshot.clone();
    let restored = restore(&mut state, snapshot.clock, order(statements)).unwrap();
    (state, restored)
}

fn active(world: &mut TestCluster, serial: u64, slug: &str, domain: &str) {
    world.create(serial, slug, "vn", Some(domain));
    let operation = world.operation(serial);
    while world.report(&operation, Outcome::Done).is_some() {}
    assert_eq!(world.state.find_tenant(slug).unwrap().status, Status::Active);
}

fn serves(state: &State, domain: &str) -> bool {
    let claim = Claim::Domain(Domain::parse(domain).unwrap());
    resolve::by_claim(state, &claim).is_ok_and(|found| found.serves())
}

fn say(world: &mut TestCluster, command: Command) -> reeve_domain::Applied {
    world.propose(command)
}

fn id(serial: u64) -> TenantId {
    TenantId::from_random(serial)
}

fn fate(restored: &RestoredState, serial: u64) -> Option<(RestoreOutcome, Vec<ConflictCause>)> {
    let subject = Subject::Tenant(id(serial));
    let found = restored.verdicts.iter().find(|(verdict, _)| verdict.subject == subject);
    found.map(|(verdict, _)| (verdict.fate, verdict.clashes.clone()))
}

#[test]
fn records_restore_missing_tenants_and_update_stale_ones() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let mut kept = AgentStore::default();
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    world.create(2, "hue", "vn", Some("hue.example"));
    let snapshot = world.state.clone();
    active(&mut world, 3, "bach-mai", "bach-mai.example");
    let operation = world.operation(2);
    while world.report(&operation, Outcome::Done).is_some() {}
    kept.hear(&world.state);

    let (state, restored) = merged(&snapshot, kept.all());
    assert_eq!(fate(&restored, 3), Some((RestoreOutcome::Recovered, vec![])));
    assert_eq!(fate(&restored, 2), Some((RestoreOutcome::Updated, vec![])));
    assert_eq!(fate(&restored, 1), None);
    for domain in ["cho-ray.example", "bach-mai.example", "hue.example"] {
        assert!(serves(&state, domain), "{domain}");
    }
    // The onboarding finished after the snapshot, and is not repeated.
    assert!(state.open.is_empty() && state.operations[&operation].has_ended());
    let back = state.tenant(&id(3)).unwrap();
    let was = world.state.tenant(&id(3)).unwrap();
    assert_eq!(back.credential, was.credential);
    assert!(back.placement.number > was.placement.number && back.modified > world.state.revision);
    let (plain, _) = merged(&snapshot, vec![]);
    assert!(!serves(&plain, "bach-mai.example"), "without its agent's record, the tenant must not come back");
}

#[test]
fn records_older_than_the_snapshot_are_ignored() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let mut kept = AgentStore::default();
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    kept.hear(&world.state);
    // Add records from a second cluster, in which a different tenant has the domain of `cho-ray`.
    let mut other = TestCluster::with_regions(&["vn"]);
    active(&mut other, 2, "cho-ray-old", "cho-ray.example");
    kept.hear(&other.state);
    let mut forged = kept.all();
    for statement in &mut forged {
        if let StatementBody::Hosts(hosted) = &mut statement.body {
            hosted.placement.number = hosted.placement.number.next();
        }
    }
    active(&mut world, 3, "hue", "hue.example");
    let snapshot = world.state.clone();
    assert!(forged.iter().all(|statement| statement.revision <= snapshot.revision));
    let (state, restored) = merged(&snapshot, forged);
    assert_eq!((fate(&restored, 1), fate(&restored, 2)), (None, None));
    assert!(serves(&state, "cho-ray.example") && state.tenant(&id(2)).is_err());
}

#[test]
fn a_group_that_was_enrolled_after_the_snapshot_comes_back_with_its_agent() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let snapshot = world.state.clone();
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    active(&mut world, 2, "hue", "hue.example");
    let mut kept = AgentStore::default();
    kept.hear(&world.state);
    let (state, _) = merged(&snapshot, kept.all());
    assert!(serves(&state, "cho-ray.example") && serves(&state, "hue.example"));
    assert!(!state.principals["spiffe://hospital/agent/vn-2"].revoked);
    let epoch = |state: &State| state.group(&name("vn-2")).unwrap().epoch;
    assert!(epoch(&state) > epoch(&world.state));
}

#[test]
fn a_tenant_with_a_deletion_record_or_no_record_is_fenced_until_resumed_or_deleted() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let mut kept = AgentStore::default();
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    active(&mut world, 2, "hue", "hue.example");
    kept.hear(&world.state);
    let snapshot = world.state.clone();
    world.delete(9, "cho-ray", "cho-ray");
    let operation = world.operation(9);
    while world.report(&operation, Outcome::Done).is_some() {}
    active(&mut world, 3, "bach-mai", "bach-mai.example");
    kept.hear(&world.state);
    kept.records.remove(&("vn-1".to_owned(), Subject::Tenant(id(2))));

    let (state, restored) = merged(&snapshot, kept.all());
    assert!(
        matches!(fate(&restored, 1), Some((RestoreOutcome::Fenced, why)) if matches!(why[..], [ConflictCause::Gone { .. }]))
    );
    assert!(
        matches!(fate(&restored, 2), Some((RestoreOutcome::Fenced, why)) if matches!(why[..], [ConflictCause::NoAgentRecord { .. }]))
    );
    assert!(!serves(&state, "cho-ray.example") && !serves(&state, "hue.example"));

    world.state = state;
    let resumed = say(&mut world, Command::ResumeTenant { tenant: id(2), etag: String::new() });
    assert!(resumed.outcome.is_ok(), "{resumed:?}");
    assert!(serves(&world.state, "hue.example"));
    assert!(world.state.tenant(&id(2)).unwrap().dispute.is_none());
    world.delete(11, "cho-ray", "cho-ray");
    let operation = world.operation(11);
    while world.report(&operation, Outcome::Done).is_some() {}
    assert!(world.state.tenant(&id(1)).is_err());
}

#[test]
fn two_tenants_with_the_same_claim_are_fenced_and_deleting_one_lets_the_other_resume() {
    let mut world = TestCluster::with_regions(&["vn"]);
    active(&mut world, 1, "cho-ray", "care.example");
    let snapshot = world.state.clone();
    world.delete(9, "cho-ray", "cho-ray");
    let operation = world.operation(9);
    while world.report(&operation, Outcome::Done).is_some() {}
    active(&mut world, 2, "hue", "care.example");
    let mut kept = AgentStore::default();
    kept.hear(&world.state);
    let (state, restored) = merged(&snapshot, kept.all());
    for serial in [1, 2] {
        assert!(matches!(fate(&restored, serial), Some((RestoreOutcome::Fenced, _))), "{serial}");
    }
    assert!(!serves(&state, "care.example"));
    world.state = state;
    let resume =
        |world: &mut TestCluster| say(world, Command::ResumeTenant { tenant: id(2), etag: String::new() });
    assert!(resume(&mut world).outcome.is_err(), "the resume must fail while another tenant holds the claim");
    world.delete(11, "cho-ray", "cho-ray");
    let operation = world.operation(11);
    while world.report(&operation, Outcome::Done).is_some() {}
    assert!(resume(&mut world).outcome.is_ok());
    assert!(serves(&world.state, "care.example"));
}

#[test]
fn a_tenant_is_fenced_if_its_records_conflict_or_show_two_hosts_or_an_older_placement() {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    let snapshot = world.state.clone();
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    let mut kept = AgentStore::default();
    kept.hear(&world.state);
    let vn = kept.records[&("vn-1".to_owned(), Subject::Tenant(id(1)))].clone();
    let changed =
        |change: &dyn Fn(&mut Statement, &mut reeve_domain::cluster::agent_record::HostedTenant)| {
            let mut statement = vn.clone();
            let StatementBody::Hosts(mut hosted) = statement.body.clone() else {
                panic!("not a record of a hosted tenant")
            };
            change(&mut statement, &mut hosted);
            statement.body = StatementBody::Hosts(hosted);
            statement
        };
    let other = changed(&|statement, hosted| {
        statement.agent = name("eu-1");
        statement.revision = Revision(statement.revision.0 - 1);
        hosted.placement.group = name("eu-1");
    });
    let fork = changed(&|_, hosted| hosted.connections_max += 1);
    let unknown = changed(&|_, hosted| hosted.placement.group = name("nowhere"));
    for statements in [vec![vn.clone(), other.clone()], vec![vn.clone(), fork], vec![unknown]] {
        let (state, restored) = merged(&snapshot, statements);
        assert!(matches!(fate(&restored, 1), Some((RestoreOutcome::Fenced, _))), "{restored:?}");
        assert!(!serves(&state, "cho-ray.example"));
    }
    // A move that both agents have recorded is not a conflict: the higher placement number wins.
    let moved = changed(&|statement, hosted| {
        statement.agent = name("eu-1");
        statement.revision = statement.revision.next();
        hosted.placement.group = name("eu-1");
        hosted.placement.number = hosted.placement.number.next();
    });
    let (_, restored) = merged(&snapshot, vec![vn.clone(), moved]);
    assert_eq!(fate(&restored, 1), Some((RestoreOutcome::Recovered, vec![])));
    let older = changed(&|statement, hosted| {
        statement.revision = statement.revision.next();
        hosted.placement.number = PlacementNumber(0);
    });
    let (state, restored) = merged(&world.state, vec![older]);
    assert!(
        matches!(fate(&restored, 1), Some((RestoreOutcome::Fenced, why)) if matches!(why[..], [ConflictCause::Backwards { .. }]))
    );
    assert!(!serves(&state, "cho-ray.example"));
}

#[test]
fn an_agent_gets_a_new_record_only_when_a_recorded_field_changes() {
    let mut world = TestCluster::with_regions(&["vn"]);
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    let was = world.state.tenant(&id(1)).unwrap().clone();
    type Edit = fn(&mut Tenant);
    let edits: [(bool, Edit); 12] = [
        (true, |t| t.display_name.push('!')),
        (true, |t| drop(t.labels.insert("ward".into(), "7".into()))),
        (true, |t| t.modified = t.modified.next()),
        (true, |t| t.updated = t.updated.plus_millis(1)),
        (false, |t| t.status = Status::Suspended),
        (false, |t| t.access_mode = AccessMode::Fenced),
        (false, |t| t.claims = [].into()),
        (false, |t| t.placement.number = t.placement.number.next()),
        (false, |t| t.schema.applied += 1),
        (false, |t| t.connections_max += 1),
        (false, |t| drop(t.settings.insert("locale".into(), Setting::Bool(true)))),
        (false, |t| t.credential.version += 1),
    ];
    for (at, (same, edit)) in edits.into_iter().enumerate() {
        let mut now = was.clone();
        edit(&mut now);
        assert_ne!(now, was, "edit {at}");
        assert_eq!(has_same_record(&was, &now), same, "edit {at}");
        assert_eq!(
            HostedTenant::of(&world.state, &was) == HostedTenant::of(&world.state, &now),
            same,
            "edit {at}"
        );
    }
}

/// Random actions on three tenants that compete for two domains.
fn acts() -> impl Strategy<Value = Vec<(u8, usize)>> {
    proptest::collection::vec((0..9u8, 0..3usize), 1..60)
}

fn play(world: &mut TestCluster, (act, at): (u8, usize)) {
    let slug = ["cho-ray", "hue", "bach-mai"][at];
    let domain = ["one.example", "two.example", "one.example"][at];
    world.now += 1_000;
    let known = world.state.find_tenant(slug).ok().map(|tenant| tenant.id.clone());
    match (act, known) {
        (0 | 1, _) => {
            let serial = 100 + world.serial;
            let region = if act == 0 { "vn" } else { "eu" };
            world.create(serial, slug, region, Some(domain));
        }
        (2, Some(_)) => {
            let serial = 100 + world.serial;
            world.delete(serial, slug, slug);
        }
        (3, Some(tenant)) => {
            let etag = String::new();
            say(world, Command::SuspendTenant { tenant, etag });
        }
        (4, Some(tenant)) => {
            let etag = String::new();
            say(world, Command::ResumeTenant { tenant, etag });
        }
        (8, Some(tenant)) => {
            let display_name = Some(format!("{slug} at {}", world.now));
            let (etag, labels, settings) = (String::new(), None, None);
            say(
                world,
                Command::UpdateTenant(Update { tenant, etag, display_name, labels, settings, claims: None }),
            );
        }
        (_, Some(tenant)) => {
            let operation = world.state.tenant(&tenant).unwrap().operation.clone();
            let outcome = if act == 7 { Outcome::Failed } else { Outcome::Done };
            if let Some(operation) = operation {
                world.report(&operation, outcome);
            }
        }
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn no_history_after_the_snapshot_routes_a_client_to_the_wrong_database(
        acts in acts(),
        cut in 0..60usize,
        deaf in 0..60usize,
    ) {
        let mut world = TestCluster::with_regions(&["vn", "eu"]);
        let mut kept = AgentStore::default();
        let mut snapshot = world.state.clone();
        for (at, act) in acts.iter().enumerate() {
            play(&mut world, *act);
            // After the action with index `deaf`, the agents receive no more records.
            if at <= deaf {
                kept.hear(&world.state);
            }
            if at <= cut {
                snapshot = world.state.clone();
            }
        }
        let statements = kept.all();
        let (state, restored) = merged(&snapshot, statements.clone());

        // Each tenant is at least as new as all of its records, or is fenced, or is known to be deleted.
        for statement in &statements {
            let Subject::Tenant(id) = statement.body.subject() else { continue };
            match (state.tenants.get(&id), &statement.body) {
                (Some(tenant), StatementBody::Hosts(hosted)) => prop_assert!(
                    tenant.dispute.is_some()
                        || (tenant.placement.number > hosted.placement.number
                            && tenant.credential.version >= hosted.credential.version)
                ),
                (Some(tenant), _) => prop_assert!(tenant.dispute.is_some() || tenant.status == Status::Deleting),
                (None, _) => prop_assert!(state.tombstones.contains_key(&id)),
            }
        }
        // The claim index matches the tenants' claims, and each claim belongs to one tenant.
        let mut claims = BTreeMap::new();
        for tenant in state.tenants.values() {
            for claim in tenant.claims.iter() {
                prop_assert!(claims.insert(claim.clone(), tenant.id.clone()).is_none(), "{claim} twice");
            }
            prop_assert!(state.placed[&tenant.placement.group].contains(&tenant.id));
            prop_assert!(!state.tombstones.contains_key(&tenant.id));
            if tenant.dispute.is_some() {
                prop_assert!(resolve::of(&state, tenant).write.is_empty());
            }
        }
        let listed: BTreeMap<_, _> = state.claims.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        prop_assert_eq!(claims, listed);
        // The restore's decisions (`verdicts`) have consecutive revisions, which end at the revision of the restored
        // State.
        let mut last = restored.applied.revision;
        for (_, applied) in &restored.verdicts {
            prop_assert_eq!(applied.revision, last.next());
            last = applied.revision;
        }
        prop_assert_eq!(state.revision, last);
        // If the agents received every record, the restored cluster serves only tenants that were active in the old
        // cluster, and loses no active tenant.
        if deaf >= acts.len() {
            for tenant in state.tenants.values().filter(|tenant| resolve::of(&state, tenant).serves()) {
                let truth = world.state.tenants.get(&tenant.id);
                prop_assert!(truth.is_some_and(|truth| truth.status == Status::Active), "{tenant:?}");
            }
            for truth in world.state.tenants.values().filter(|truth| truth.status == Status::Active) {
                let back = state.tenants.get(&truth.id);
                prop_assert!(back.is_some(), "{} is lost", truth.slug);
            }
        }
        // Every audit chain verifies up to its head.
        let mut shards: BTreeMap<String, Verifier> = BTreeMap::new();
        let all = world.applied.iter().filter(|a| a.revision <= snapshot.revision).cloned();
        let all = all.chain([restored.applied]).chain(restored.verdicts.into_iter().map(|(_, a)| a));
        for record in all.filter_map(|applied| applied.record) {
            let verifier = shards.entry(record.shard.clone()).or_insert_with(|| Verifier::new(&record.shard));
            prop_assert!(verifier.check(&record).is_ok());
        }
        for (shard, verifier) in shards {
            prop_assert!(verifier.finish(&state.heads[shard.as_str()]).is_ok());
        }
    }
}

#[test]
fn a_record_with_a_high_revision_increases_the_revision_bump() {
    let world = TestCluster::with_regions(&["vn"]);
    let mut kept = AgentStore::default();
    kept.hear(&world.state);
    let mut statements = kept.all();
    statements[0].revision = Revision(NUMBER_MAX);
    let (state, _) = merged(&world.state, statements);
    assert!(state.revision > Revision(NUMBER_MAX));
    assert!(state.clock >= Stamp(0));
}

/// Sets one numeric field of a statement. Returns false if the statement has no such field.
type SetNumber = fn(&mut Statement, u64) -> bool;

fn numbers() -> [(&'static str, SetNumber); 6] {
    [
        ("revision", |statement, number| {
            statement.revision = Revision(number);
            true
        }),
        ("time", |statement, number| {
            statement.at = Stamp(number);
            true
        }),
        ("epoch", |statement, number| match &mut statement.body {
            StatementBody::Group(hosting) => {
                hosting.group.epoch = Epoch(number);
                true
            }
            _ => false,
        }),
        ("placement number", |statement, number| match &mut statement.body {
            StatementBody::Hosts(hosted) => {
                hosted.placement.number = PlacementNumber(number);
                true
            }
            _ => false,
        }),
        ("credential's version", |statement, number| match &mut statement.body {
            StatementBody::Hosts(hosted) => {
                hosted.credential.version = number;
                true
            }
            _ => false,
        }),
        ("time of creation", |statement, number| match &mut statement.body {
            StatementBody::Hosts(hosted) => {
                hosted.created = Stamp(number);
                true
            }
            _ => false,
        }),
    ]
}

#[test]
fn an_implausible_number_fails_the_restore_cleanly_and_the_error_names_the_record() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let snapshot = world.state.clone();
    active(&mut world, 1, "cho-ray", "cho-ray.example");
    let mut kept = AgentStore::default();
    kept.hear(&world.state);
    for (what, set) in numbers() {
        let mut were_set = 0;
        for at in 0..kept.all().len() {
            let mut statements = kept.all();
            if !set(&mut statements[at], NUMBER_MAX) {
                continue;
            }
            were_set += 1;
            let (state, _) = merged(&snapshot, statements.clone());
            assert!(state.revision > statements[at].revision, "{what}");
            for absurd in [NUMBER_MAX + 1, u64::MAX / 2, u64::MAX - 1, u64::MAX] {
                set(&mut statements[at], absurd);
                let mut state = snapshot.clone();
                let refused = restore(&mut state, snapshot.clock, order(statements.clone())).unwrap_err();
                let subject = statements[at].body.subject().to_string();
                for expected in [what, &subject, "vn-1", &absurd.to_string()] {
                    assert!(refused.to_string().contains(expected), "{expected}: {refused}");
                }
                assert_eq!(state, snapshot, "{what}");
            }
        }
        assert!(were_set > 0, "{what}");
    }
}
