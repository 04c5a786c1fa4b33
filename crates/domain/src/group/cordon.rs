//! Cordons a group, so that no new tenant is placed on it. The group keeps serving its existing tenants.

use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// Cordons a group, or lifts the cordon.
pub fn set(state: &mut State, group: &Name, cordoned: bool) -> Result<Change, Refusal> {
    state.group(group)?;
    let has_changed = match cordoned {
        true => state.cordoned.insert(group.clone()).is_none(),
        false => state.cordoned.remove(group).is_some(),
    };
    Ok(match has_changed {
        true => Change::group(group),
        false => Change::none(),
    })
}
