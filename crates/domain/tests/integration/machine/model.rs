//! Runs random commands against State and against a simple model, and compares the two. Also checks that replaying the
//! log, from the start or from any snapshot, produces the same State.

use std::collections::BTreeMap;

use proptest::prelude::*;
use reeve_domain::audit::Verifier;
use reeve_domain::machine::operation::{Outcome, Retry, SchedulingOptions};
use reeve_domain::tenant::allowlist::SetAllowlist;
use reeve_domain::tenant::credential::{NextCredential, Rotate, Slot};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule, Scan};
use reeve_domain::tenant::resolve;
use reeve_domain::values::{Claim, Slug};
use reeve_domain::{Command, Entry, OperationId, State, TenantId, apply};

use crate::fixture::{TestCluster, name, sealed};

const SLUGS: [&str; 4] = ["cho-ray", "bach-mai", "viet-duc", "hue"];

#[derive(Clone, Debug)]
enum ModelAction {
    Create { slug: usize, region: usize },
    Ask { slug: usize, request: u8, hash: u8 },
    Report { nth: usize, outcome: u8 },
    Repeat { back: usize },
    Cancel { nth: usize },
    Retry { nth: usize },
    Scan { slug: usize },
    Allow { slug: usize },
    Rotate { slug: usize },
    Audit { found: bool },
    Delete { slug: usize },
    Suspend { slug: usize },
    Resume { slug: usize },
    Fence { region: usize, on: bool },
    Timeout { nth: usize },
    Wait { millis: u32 },
}

fn act() -> impl Strategy<Value = ModelAction> {
    let slug = 0..SLUGS.len();
    prop_oneof![
        3 => (slug.clone(), 0..2usize).prop_map(|(slug, region)| ModelAction::Create { slug, region }),
        2 => (slug.clone(), 0..3u8, 0..2u8).prop_map(|(slug, request, hash)| ModelAction::Ask { slug, request, hash }),
        14 => (0..6usize, 0..8u8).prop_map(|(nth, outcome)| ModelAction::Report { nth, outcome }),
        3 => (0..20usize).prop_map(|back| ModelAction::Repeat { back }),
        1 => (0..6usize).prop_map(|nth| ModelAction::Cancel { nth }),
        1 => (0..6usize).prop_map(|nth| ModelAction::Retry { nth }),
        1 => slug.clone().prop_map(|slug| ModelAction::Scan { slug }),
        1 => slug.clone().prop_map(|slug| ModelAction::Allow { slug }),
        1 => slug.clone().prop_map(|slug| ModelAction::Rotate { slug }),
        1 => any::<bool>().prop_map(|found| ModelAction::Audit { found }),
        2 => slug.clone().prop_map(|slug| ModelAction::Delete { slug }),
        1 => slug.clone().prop_map(|slug| ModelAction::Suspend { slug }),
        1 => slug.prop_map(|slug| ModelAction::Resume { slug }),
        1 => (0..2usize, any::<bool>()).prop_map(|(region, on)| ModelAction::Fence { region, on }),
        1 => (0..6usize).prop_map(|nth| ModelAction::Timeout { nth }),
        1 => (1..50_000u32).prop_map(|millis| ModelAction::Wait { millis }),
    ]
}

/// A tenant's state in the model. It includes how far the tenant's operation has got, and whether that operation is
/// being rolled back.
#[derive(Clone, Debug, PartialEq)]
enum TenantPhase {
    /// Onboarding, with the number of steps done out of seven.
    Coming(u32),
    /// An onboarding is being rolled back. Holds the number of steps left, which includes the final check for
    /// leftovers.
    Going(u32),
    Active,
    Suspended,
    /// Offboarding, with the number of steps done out of four.
    Leaving(u32),
    /// Waiting for an operator. Holds the phase in which the operation got stuck.
    Stuck(Box<TenantPhase>),
    /// A scan is in progress. Holds the phase from before the scan, and the number of checks done out of two.
    Scanned(Box<TenantPhase>, u32),
    /// An allowlist change is in progress. Holds the phase from before the change, and whether the change is being
    /// undone.
    Allowed(Box<TenantPhase>, bool),
    /// The password is being rotated. Holds the phase from before the rotation.
    Rotated(Box<TenantPhase>, Rotation),
}

/// The current step in rotating a leaked password.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rotation {
    Prepares,
    Retires,
    TakesBack,
}

/// The reference model: a plain map of tenants by slug.
#[derive(Default)]
struct Model {
    tenants: BTreeMap<String, TenantPhase>,
    operations: BTreeMap<OperationId, String>,
    fenced: [bool; 2],
    /// Whether the server vn-1 has an open critical finding. If so, its tenants cannot be resumed.
    barred: bool,
    requests: BTreeMap<u8, u8>,
    /// The version of each tenant's password. A tenant without an entry has version 1.
    passwords: BTreeMap<String, u64>,
}

impl Model {
    /// The number of steps to undo when an onboarding rolls back while step `at` is open.
    fn to_undo(at: u32) -> u32 {
        (at + 1).min(3) + 1
    }

    fn succeed(&mut self, slug: &str) {
        let next = match self.tenants.get(slug) {
            Some(TenantPhase::Coming(6)) => Some(TenantPhase::Active),
            Some(TenantPhase::Scanned(life, 1) | TenantPhase::Allowed(life, _)) => {
                Some(TenantPhase::clone(life))
            }
            Some(TenantPhase::Scanned(life, n)) => Some(TenantPhase::Scanned(life.clone(), n + 1)),
            Some(TenantPhase::Rotated(life, Rotation::Prepares)) => {
                *self.passwords.entry(slug.to_owned()).or_insert(1) += 1;
                Some(TenantPhase::Rotated(life.clone(), Rotation::Retires))
            }
            Some(TenantPhase::Rotated(life, _)) => Some(TenantPhase::clone(life)),
            Some(TenantPhase::Coming(n)) => Some(TenantPhase::Coming(n + 1)),
            Some(TenantPhase::Going(1)) | Some(TenantPhase::Leaving(3)) => None,
            Some(TenantPhase::Going(n)) => Some(TenantPhase::Going(n - 1)),
            Some(TenantPhase::Leaving(n)) => Some(TenantPhase::Leaving(n + 1)),
            other => other.cloned(),
        };
        match next {
            Some(life) => self.tenants.insert(slug.to_owned(), life),
            None => {
                self.passwords.remove(slug);
                self.tenants.remove(slug)
            }
        };
    }

    fn fail(&mut self, slug: &str) {
        let next = match self.tenants.get(slug) {
            Some(TenantPhase::Coming(n)) => TenantPhase::Going(Model::to_undo(*n)),
            Some(life @ (TenantPhase::Going(_) | TenantPhase::Leaving(_))) => {
                TenantPhase::Stuck(Box::new(life.clone()))
            }
            Some(TenantPhase::Scanned(life, _)) => TenantPhase::clone(life),
            Some(TenantPhase::Allowed(life, false)) => TenantPhase::Allowed(life.clone(), true),
            Some(TenantPhase::Rotated(life, Rotation::Prepares)) => {
                TenantPhase::Rotated(life.clone(), Rotation::TakesBack)
            }
            Some(life @ (TenantPhase::Allowed(_, true) | TenantPhase::Rotated(..))) => {
                TenantPhase::Stuck(Box::new(life.clone()))
            }
            other => panic!("{other:?} has no step that can fail"),
        };
        self.tenants.insert(slug.to_owned(), next);
    }
}

fn play(acts: &[ModelAction]) -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    let mut model = Model::default();
    let mut serial = 100;
    for act in acts {
        world.now += 1;
        serial += 1;
        step(&mut world, &mut model, act, serial);
        compare(&world, &model);
    }
    world
}

fn step(world: &mut TestCluster, model: &mut Model, act: &ModelAction, serial: u64) {
    let open: Vec<OperationId> = world.state.open_operations().map(|o| o.id.clone()).collect();
    let pick = |nth: &usize| open.get(nth % open.len().max(1)).cloned();
    match act {
        ModelAction::Create { slug, region } => {
            let applied = world.create(serial, SLUGS[*slug], ["vn", "eu"][*region], None);
            let expected = !model.tenants.contains_key(SLUGS[*slug]) && !model.fenced[*region];
            assert_eq!(applied.outcome.is_ok(), expected, "{:?}", applied.outcome);
            if expected {
                model.tenants.insert(SLUGS[*slug].to_owned(), TenantPhase::Coming(0));
                model.operations.insert(OperationId::from_random(serial), SLUGS[*slug].to_owned());
            }
        }
        ModelAction::Ask { slug, request, hash } => {
            let command = world.order(serial, SLUGS[*slug], "vn", None);
            let applied = world.ask(&format!("r{request}"), *hash, Command::CreateTenant(command));
            if let Some(known) = model.requests.get(request) {
                assert!(
                    applied.record.is_none() && applied.events.is_empty(),
                    "a request was carried out twice"
                );
                if known != hash {
                    assert_eq!(applied.outcome, Err(reeve_domain::Refusal::RequestIdReused));
                }
                return;
            }
            model.requests.insert(*request, *hash);
            if applied.outcome.is_ok() {
                model.tenants.insert(SLUGS[*slug].to_owned(), TenantPhase::Coming(0));
                model.operations.insert(OperationId::from_random(serial), SLUGS[*slug].to_owned());
            }
        }
        ModelAction::Report { nth, outcome } => {
            let Some(operation) = pick(nth) else { return };
            let outcome = match outcome {
                0 => Outcome::Failed,
                1 => Outcome::AlreadyTrue,
                _ => Outcome::Done,
            };
            let Some(applied) = world.report(&operation, outcome) else {
                return;
            };
            assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);
            let slug = model.operations[&operation].clone();
            match outcome {
                Outcome::Failed => model.fail(&slug),
                _ => model.succeed(&slug),
            }
        }
        ModelAction::Repeat { back } => {
            let reports: Vec<_> = world
                .log
                .iter()
                .rev()
                .filter_map(|e| match &e.command {
                    Command::ReportStep(report) => Some(report.clone()),
                    _ => None,
                })
                .collect();
            let Some(report) = reports.get(back % reports.len().max(1)).cloned() else {
                return;
            };
            let applied = world.propose_report(report);
            assert!(applied.record.is_none(), "a repeated report was counted twice");
        }
        ModelAction::Cancel { nth } => {
            let Some(operation) = pick(nth) else { return };
            let slug = model.operations[&operation].clone();
            let applied = world.cancel(&operation);
            let next = match model.tenants.get(&slug) {
                Some(TenantPhase::Coming(at)) => TenantPhase::Going(Model::to_undo(*at)),
                // The rollback is stuck at its final check for leftovers. It undoes every step again, and then
                // repeats the check.
                Some(TenantPhase::Stuck(was)) if **was == TenantPhase::Going(1) => TenantPhase::Going(4),
                Some(TenantPhase::Stuck(was))
                    if !matches!(
                        **was,
                        TenantPhase::Leaving(_) | TenantPhase::Rotated(_, Rotation::Retires)
                    ) =>
                {
                    TenantPhase::clone(was)
                }
                Some(TenantPhase::Allowed(life, false)) => TenantPhase::Allowed(life.clone(), true),
                Some(TenantPhase::Scanned(life, _)) => TenantPhase::clone(life),
                Some(TenantPhase::Rotated(life, Rotation::Prepares)) => {
                    TenantPhase::Rotated(life.clone(), Rotation::TakesBack)
                }
                _ => return,
            };
            assert!(applied.outcome.is_ok());
            model.tenants.insert(slug, next);
        }
        ModelAction::Retry { nth } => {
            let Some(operation) = pick(nth) else { return };
            let slug = model.operations[&operation].clone();
            let applied = world.propose(Command::RetryOperation(Retry { operation, reason: String::new() }));
            let next = match model.tenants.get(&slug) {
                Some(TenantPhase::Stuck(was)) if **was == TenantPhase::Going(1) => {
                    Some(TenantPhase::Going(4))
                }
                Some(TenantPhase::Stuck(was)) => Some(TenantPhase::clone(was)),
                _ => None,
            };
            assert_eq!(applied.outcome.is_ok(), next.is_some(), "{:?}", applied.outcome);
            model.tenants.extend(next.map(|life| (slug, life)));
        }
        ModelAction::Scan { slug } => {
            let slug = SLUGS[*slug];
            let tenant = world.state.find_tenant(slug).map_or(TenantId::from_random(0), |t| t.id.clone());
            let operation = OperationId::from_random(serial);
            let applied = world.propose(Command::ScanTenant(Scan {
                tenant,
                operation: operation.clone(),
                turn: SchedulingOptions::default(),
            }));
            let life = model.tenants.get(slug).cloned();
            let free = life.filter(|life| matches!(life, TenantPhase::Active | TenantPhase::Suspended));
            assert_eq!(applied.outcome.is_ok(), free.is_some(), "{:?}", applied.outcome);
            if let Some(life) = free {
                let scanned = TenantPhase::Scanned(Box::new(life), 0);
                model.tenants.insert(slug.to_owned(), scanned);
                model.operations.insert(operation, slug.to_owned());
            }
        }
        ModelAction::Allow { slug } => {
            let slug = SLUGS[*slug];
            let known = world.state.find_tenant(slug).map(|t| t.id.clone());
            let operation = OperationId::from_random(serial);
            let applied = world.propose(Command::SetAllowlist(SetAllowlist {
                tenant: known.unwrap_or_else(|_| TenantId::from_random(0)),
                operation: operation.clone(),
                etag: String::new(),
                allowlist: vec![],
                turn: SchedulingOptions::default(),
                ends_all: false,
            }));
            let life = model.tenants.get(slug).cloned();
            let free = life.filter(|life| matches!(life, TenantPhase::Active | TenantPhase::Suspended));
            assert_eq!(applied.outcome.is_ok(), free.is_some(), "{:?}", applied.outcome);
            if let Some(life) = free {
                let allowed = TenantPhase::Allowed(Box::new(life), false);
                model.tenants.insert(slug.to_owned(), allowed);
                model.operations.insert(operation, slug.to_owned());
            }
        }
        ModelAction::Rotate { slug } => {
            let slug = SLUGS[*slug];
            let known = world.state.find_tenant(slug).cloned();
            let operation = OperationId::from_random(serial);
            let credential = known.as_ref().map(|t| &t.credential);
            let applied = world.propose(Command::RotateCredential(Rotate {
                tenant: known.as_ref().map_or_else(|_| TenantId::from_random(0), |t| t.id.clone()),
                operation: operation.clone(),
                etag: String::new(),
                next: NextCredential {
                    version: credential.map_or(2, |c| c.version + 1),
                    slot: credential.map_or(Slot::B, |c| c.active.other()),
                    sealed: sealed("next"),
                },
                leaked: true,
                grace_ms: 1_000,
                turn: SchedulingOptions::default(),
            }));
            let free = match model.tenants.get(slug).cloned() {
                // The rotation of a leaked password replaces a stuck rotation, without waiting for an operator.
                Some(TenantPhase::Stuck(was)) => match *was {
                    TenantPhase::Rotated(life, _) => Some(*life),
                    _ => None,
                },
                life => life.filter(|life| matches!(life, TenantPhase::Active | TenantPhase::Suspended)),
            };
            assert_eq!(applied.outcome.is_ok(), free.is_some(), "{:?}", applied.outcome);
            if let Some(life) = free {
                let rotated = TenantPhase::Rotated(Box::new(life), Rotation::Prepares);
                model.tenants.insert(slug.to_owned(), rotated);
                model.operations.insert(operation, slug.to_owned());
            }
        }
        ModelAction::Audit { found } => {
            let open = ObservedFinding {
                rule: Rule::Hba,
                tenant: None,
                subject: "an open door".into(),
                detail: String::new(),
            };
            let reported = world.find("vn-1", found.then_some(open).into_iter().collect());
            assert_eq!(reported.is_some(), model.barred != *found);
            model.barred = *found;
        }
        ModelAction::Delete { slug } => {
            let slug = SLUGS[*slug];
            let applied = world.delete(serial, slug, slug);
            let expected =
                matches!(model.tenants.get(slug), Some(TenantPhase::Active | TenantPhase::Suspended));
            assert_eq!(applied.outcome.is_ok(), expected, "{:?}", applied.outcome);
            if expected {
                model.tenants.insert(slug.to_owned(), TenantPhase::Leaving(0));
                model.operations.insert(OperationId::from_random(serial), slug.to_owned());
            }
        }
        ModelAction::Suspend { slug } => {
            set(world, model, SLUGS[*slug], TenantPhase::Active, TenantPhase::Suspended)
        }
        ModelAction::Resume { slug } => {
            set(world, model, SLUGS[*slug], TenantPhase::Suspended, TenantPhase::Active)
        }
        ModelAction::Fence { region, on } => {
            let group = name(["vn-1", "eu-1"][*region]);
            world.propose(match on {
                true => Command::FenceGroup { group },
                false => Command::UnfenceGroup { group },
            });
            model.fenced[*region] = *on;
        }
        ModelAction::Timeout { nth } => {
            let Some(operation) = pick(nth) else { return };
            // Never time out the last attempt, because the model does not count attempts.
            let tries = world.state.operations[&operation].open_step().map_or(0, |(step, _)| step.attempt);
            if tries < 5 {
                world.timeout(&operation);
            }
        }
        ModelAction::Wait { millis } => world.now += u64::from(*millis),
    }
}

fn set(world: &mut TestCluster, model: &mut Model, slug: &str, from: TenantPhase, to: TenantPhase) {
    let Ok(tenant) = world.state.find_tenant(slug).map(|t| t.id.clone()) else {
        return;
    };
    let etag = String::new();
    let applied = world.propose(match to {
        TenantPhase::Suspended => Command::SuspendTenant { tenant, etag },
        _ => Command::ResumeTenant { tenant, etag },
    });
    let placed = &world.state.find_tenant(slug).unwrap().placement.group;
    let barred = to == TenantPhase::Active && model.barred && placed == &name("vn-1");
    let expected = model.tenants.get(slug) == Some(&from) && !barred;
    assert_eq!(applied.outcome.is_ok(), expected, "{:?}", applied.outcome);
    if expected {
        model.tenants.insert(slug.to_owned(), to);
    }
}

fn is_active(life: &TenantPhase) -> bool {
    match life {
        TenantPhase::Scanned(life, _) | TenantPhase::Allowed(life, _) | TenantPhase::Rotated(life, _) => {
            **life == TenantPhase::Active
        }
        TenantPhase::Stuck(was) if matches!(**was, TenantPhase::Allowed(..) | TenantPhase::Rotated(..)) => {
            is_active(was)
        }
        life => *life == TenantPhase::Active,
    }
}

fn compare(world: &TestCluster, model: &Model) {
    let state = &world.state;
    let live: Vec<&str> = state
        .claims
        .keys()
        .map(|c| match c {
            Claim::Slug(slug) => slug.as_str(),
            other => panic!("unexpected claim {other}: the model creates only slug claims"),
        })
        .collect();
    let expected: Vec<&str> = model.tenants.keys().map(String::as_str).collect();
    assert_eq!(live, expected, "claims and tenants differ");
    assert_eq!(state.tenants.len(), model.tenants.len());
    for (slug, life) in &model.tenants {
        let answer = resolve::by_claim(state, &Claim::Slug(Slug::parse(slug).unwrap())).unwrap();
        let region = usize::from(answer.group == name("eu-1"));
        assert_eq!(answer.serves(), is_active(life) && !model.fenced[region], "{slug} {life:?}");
        let tenant = state.tenant(&answer.tenant).unwrap();
        let held = !matches!(life, TenantPhase::Active | TenantPhase::Suspended);
        assert_eq!(tenant.operation.is_some(), held, "{slug} {life:?}");
        let password = model.passwords.get(slug).copied().unwrap_or(1);
        assert_eq!(tenant.credential.version, password, "{slug} {life:?}");
        let slot = if password % 2 == 1 { Slot::A } else { Slot::B };
        assert_eq!(tenant.credential.active, slot, "the logins do not alternate");
    }
    let placed: usize = state.placed.values().map(|p| p.len()).sum();
    assert_eq!(placed, state.tenants.len(), "a placement is left over or missing");
}

/// Checks that each change has one audit record, and that the records' hash chains are valid.
fn check_audit(world: &TestCluster) {
    let mut verifiers: BTreeMap<String, Verifier> = BTreeMap::new();
    let mut revision = 0;
    for applied in &world.applied {
        let changed = applied.revision.0 > revision;
        assert_eq!(
            changed,
            applied.record.is_some(),
            "an entry must have an audit record if and only if it changes State"
        );
        revision = revision.max(applied.revision.0);
        let Some(record) = &applied.record else { continue };
        let verifier = verifiers.entry(record.shard.clone()).or_insert_with(|| Verifier::new(&record.shard));
        let shown = verifier.check(record).unwrap();
        assert_eq!(shown.revision, applied.revision);
    }
    for (shard, verifier) in verifiers {
        verifier.finish(&world.state.heads[shard.as_str()]).unwrap();
    }
}

fn replay(mut state: State, log: &[Entry]) -> State {
    for entry in log {
        apply(&mut state, entry);
    }
    state
}

/// Serializes and deserializes a value. This simulates storing a State in a snapshot, or an entry in the log.
fn through_bytes<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
    rmp_serde::from_slice(&rmp_serde::to_vec_named(value).unwrap()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_state_matches_the_model(acts in prop::collection::vec(act(), 1..120), cut in any::<prop::sample::Index>()) {
        let world = play(&acts);
        check_audit(&world);

        let again = replay(State::default(), &world.log);
        prop_assert_eq!(again.hash(), world.state.hash());

        let cut = cut.index(world.log.len());
        let half = replay(State::default(), &world.log[..cut]);
        let restored: State = through_bytes(&half);
        prop_assert_eq!(restored.hash(), half.hash());
        let log: Vec<Entry> = world.log[cut..].iter().map(through_bytes).collect();
        prop_assert_eq!(replay(restored, &log).hash(), world.state.hash());
    }
}

#[test]
fn a_state_that_differs_in_one_field_has_another_hash() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.create(1, "cho-ray", "vn", None);
    let mut other = world.state.clone();
    let mut tenant = other.tenants[&TenantId::from_random(1)].clone();
    std::sync::Arc::make_mut(&mut tenant).legal_hold = true;
    other.tenants.insert(tenant.id.clone(), tenant);
    assert_ne!(other.hash(), world.state.hash());
}

#[test]
fn an_unknown_field_or_command_is_an_error() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.create(1, "cho-ray", "vn", None);
    let entry = world.log.last().unwrap();
    let bytes = rmp_serde::to_vec_named(entry).unwrap();
    assert_eq!(&rmp_serde::from_slice::<Entry>(&bytes).unwrap(), entry);
    let text = |from: &str, to: &str| {
        let at = bytes.windows(from.len()).position(|w| w == from.as_bytes()).unwrap();
        let mut odd = bytes.clone();
        odd[at..at + to.len()].copy_from_slice(to.as_bytes());
        rmp_serde::from_slice::<Entry>(&odd)
    };
    assert!(text("CreateTenant", "CreateTenent").is_err(), "an unknown command was read");
    assert!(text("policy_rev", "polity_rev").is_err(), "an unknown field was read");
}
