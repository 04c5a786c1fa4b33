//! Connects State to the Cedar engine: the list of actions, the parsed policies, and the caller as policies see it.

use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use reeve_domain::State;
use reeve_domain::access::policy::last_resort::is_last_resort;
use reeve_domain::access::principal::Principal;
use reeve_domain::access::role::{Action, Role};
use reeve_domain::digest::Hash;
use reeve_policy::{ActionSpec, Engine, Scope, Subject};

use super::Caller;
use super::actions::{BY_NAME, Row};
use crate::controllers::wall;

pub const POLICY_APPLY: &str = "policy.apply";
pub const POLICY_REMOVE: &str = "policy.remove";
/// How many parsed policy sets are cached. Reads of an older State may still need an older set.
const ENGINES_KEPT: usize = 8;

/// Every action that policies can name, sorted.
static ACTIONS: LazyLock<Vec<ActionSpec>> = LazyLock::new(|| {
    let spec = |row: &Row| ActionSpec { name: row.name, groups: row.groups.to_vec() };
    BY_NAME.values().filter(|row| is_in_policies(row)).map(spec).collect()
});

type Engines = Vec<(Hash, Arc<Engine>)>;

/// Caches parsed policies by their digest. The cache can be global, because States with the same digest have the same
/// policies.
static ENGINES: LazyLock<ArcSwap<Engines>> = LazyLock::new(ArcSwap::default);
static PARSING: Mutex<()> = Mutex::new(());

pub fn actions() -> &'static [ActionSpec] {
    &ACTIONS
}

/// The permission that a role needs for an action. `None` if policies cannot name the action.
pub fn permission_of(name: &str) -> Option<Action> {
    BY_NAME.get(name).filter(|row| is_in_policies(row)).map(|row| row.permission)
}

fn is_in_policies(row: &Row) -> bool {
    !is_exempt(row.name) && row.permission != Action::Join
}

/// Policies cannot stop enrollment, renewal, signing in and out, or an agent's reports.
pub(super) fn is_exempt(name: &str) -> bool {
    [Action::Join, Action::UseOwnIdentity, Action::ServeAsAgent].iter().any(|action| action.as_str() == name)
}

/// Whether this principal may perform the action regardless of policies. The exception exists so that no policy can
/// lock out the last admin.
pub fn is_safeguarded(state: &State, principal: &str, name: &str) -> bool {
    (name == POLICY_APPLY || name == POLICY_REMOVE || name == Action::ReadAccess.as_str())
        && is_last_resort(state, principal, wall().max(state.clock))
}

/// The policies of this State, parsed once.
pub fn engine(state: &State) -> Arc<Engine> {
    let digest = state.policies.digest;
    let find = || ENGINES.load().iter().find(|(known, _)| *known == digest).map(|(_, engine)| engine.clone());
    if let Some(engine) = find() {
        return engine;
    }
    let _parsing = PARSING.lock();
    find().unwrap_or_else(|| {
        let documents = state.policies.documents.iter();
        let texts: Vec<_> = documents.map(|(name, known)| (name.as_str(), known.text.as_str())).collect();
        let engine = Engine::new(actions(), &texts);
        let mut kept = vec![(digest, engine.clone())];
        kept.extend(ENGINES.load().iter().take(ENGINES_KEPT - 1).cloned());
        ENGINES.store(Arc::new(kept));
        engine
    })
}

/// Whether policies apply to this principal. Policies never apply to nodes and agents.
pub fn governs(state: &State, principal: &Principal) -> bool {
    state.policies.are_in_force() && !matches!(principal.role, Role::Node | Role::Agent)
}

/// The policies as they apply to this caller, or `None` if the caller is not subject to policies.
pub fn scope(state: &State, principal: &Principal, caller: &Caller) -> Option<Scope> {
    governs(state, principal).then(|| engine(state).scope(subject(principal, caller)))
}

pub fn subject(principal: &Principal, caller: &Caller) -> Subject {
    Subject {
        name: name_of(&principal.id).to_owned(),
        role: principal.role,
        groups: caller.groups().iter().cloned().collect(),
        source: caller.address.ip(),
        sign_in_minutes: caller.signed_in().map(|then| wall().millis_since(then) / 60_000),
    }
}

/// A principal's name in policies: the bare name, such as `ann`, for an enrolled person or service. Other kinds keep
/// their prefix, as in `token/ci`, so names cannot collide.
pub fn name_of(principal: &str) -> &str {
    let path = principal.splitn(4, '/').nth(3).unwrap_or(principal);
    path.strip_prefix("person/").or(path.strip_prefix("svc/")).unwrap_or(path)
}
