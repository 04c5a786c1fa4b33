//! Lists the kinds of object that a move's target would refuse to load. The source's agent looks for such objects
//! before it takes the dump.

use crate::cluster::version::RELEASE_0_3;
use crate::group::external::features::{self, Feature};
use crate::ids::TenantId;
use crate::machine::operation::{Goal, Operation, Task, supports};
use crate::machine::state::State;
use crate::relocation::move_tenant::Move;
use crate::schema;
use crate::values::Name;

/// An agent reports at most this many extensions. A list that reaches this length may be incomplete.
const EXTENSIONS_MAX: usize = 200;

/// What a target cannot load. The default value refuses nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub refuses_large_objects: bool,
    /// The extensions that the target has and allows. Empty: not known.
    pub extensions: Vec<String>,
}

/// The limits for a move, or for the planning of a move. `accept_differences` lets a move skip some kinds of object
/// when they cannot be loaded. No limit is set for those kinds.
pub fn limits(state: &State, operation: &Operation) -> Limits {
    let (to, accept) = match operation.task.as_deref() {
        Some(Task::Move(task)) => (&task.to, task.accept_differences),
        Some(Task::PlanMove(task)) => (&task.to, task.accept_differences),
        _ => return Limits::default(),
    };
    let own = state.groups.get(to).filter(|_| !state.is_external(to));
    let software = own.and_then(|group| group.primary_member()?.facts.software.as_ref());
    let software =
        software.filter(|software| accept.is_nothing() && software.extensions.len() < EXTENSIONS_MAX);
    Limits {
        refuses_large_objects: !accept.allows_rows() && refuses_large_objects(state, &operation.tenant, to),
        extensions: software.map_or_else(Vec::new, |software| software.extensions.keys().cloned().collect()),
    }
}

/// Whether an offline move must begin with `plan_move`, which looks for large objects. This check is needed if the
/// target forbids large objects, but the source cannot restrict them and so may have some. Without the check, the move
/// would block writes for the whole dump, and only then fail at the load.
pub(crate) fn needs_check(state: &State, tenant: &TenantId, task: &Move) -> bool {
    let mut members = state.groups.get(&task.from).into_iter().flat_map(|group| &group.members);
    // Despite its name, `task.online` is also set for an offline move that was started with options.
    state.cluster.version >= RELEASE_0_3
        && task.online.is_some()
        && !task.accept_differences.allows_rows()
        && features::lacks(state, &task.from, Feature::LargeObjects)
        && refuses_large_objects(state, tenant, &task.to)
        && members.all(|member| supports(member, Goal::PlanMove))
}

/// Whether the target forbids this tenant to have large objects. `Feature::LargeObjects` means that a group can
/// restrict their use. A group without that feature never forbids them.
fn refuses_large_objects(state: &State, tenant: &TenantId, to: &Name) -> bool {
    let is_allowed =
        state.tenant(tenant).is_ok_and(|tenant| schema::allows_large_objects(state, &tenant.schema.channel));
    !is_allowed && !features::lacks(state, to, Feature::LargeObjects)
}
