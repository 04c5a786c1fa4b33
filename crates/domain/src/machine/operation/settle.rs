//! Carries out the steps that the state machine runs itself.

use super::Operation;
use crate::ids::Stamp;
use crate::machine::frozen_text::WARNING;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::stream::cdc;
use crate::tenant::{self, allowlist};

pub(super) fn activate(state: &mut State, at: Stamp, operation: &mut Operation) -> Result<(), Refusal> {
    let warnings = cdc::first_snapshot::activation_warnings(state, operation);
    let step = &mut operation.steps[operation.cursor];
    step.proof.extend(warnings.iter().map(|warning| format!("{WARNING}{warning}")));
    state.set_status(&operation.tenant, at, tenant::Status::Active)
}

pub(super) fn release(state: &mut State, at: Stamp, operation: &mut Operation) -> Result<(), Refusal> {
    state.remove_tenant(&operation.tenant, at);
    Ok(())
}

pub(super) fn keep_allowlist(state: &mut State, at: Stamp, operation: &mut Operation) -> Result<(), Refusal> {
    allowlist::keep(state, at, &operation.tenant, operation.wanted.as_ref())
}
