//! Asks an agent which replication slots a restore, a move or a deletion would end.

use std::time::Duration;

use prost::Message;
use reeve_domain::consequence::{Consequence, Kind};
use reeve_domain::tenant::slots::{self, Slots};
use reeve_domain::values::Name;
use reeve_domain::{Command, TenantId};
use reeve_proto::v1;
use tokio::time::timeout_at;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::node::peer_rpc::{LeaderRequest, LeaderResponse, ask_leader};
use crate::policy::{self, Intent, Permit};

/// The wait for the agent ends this long before the call's deadline, which leaves time to propose the command.
const MARGIN: Duration = Duration::from_millis(700);
/// PostgreSQL's limit for a name.
const NAME_CHARS_MAX: usize = 63;

/// The value of a command's `drop_slots`.
pub(super) fn is_accepted(ctx: &HandlerContext, call: &AdmittedCall) -> bool {
    call.accepts(Kind::SlotLoss) && slots::are_checked(&ctx.state())
}

/// Adds the loss of slots to the intent's consequences.
pub(super) async fn add_loss(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    permit: &Permit,
    intent: Intent,
    validate_only: bool,
) -> Intent {
    let found = find(ctx, call, permit, &intent, validate_only).await;
    intent.with_consequences(found)
}

async fn find(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    permit: &Permit,
    intent: &Intent,
    validate_only: bool,
) -> Option<Consequence> {
    let state = ctx.state();
    let tenants = slots::tenants_of(&state, intent.command());
    let agent = slots::agent_of(&state, tenants.first()?)?;
    let is_deletion = matches!(intent.command(), Command::DeleteTenant(_));
    // Do not delay a refusal. But a move is also refused for its other consequences, and the caller must see them all.
    let lists_others =
        !validate_only && !is_deletion && intent.consequences().iter().any(|one| !call.accepts(one.kind));
    if !lists_others && policy::dry_run(permit.clone(), intent.clone(), &state).1.outcome.is_err() {
        return None;
    }
    let answer = if state.is_silent(agent) { None } else { ask(ctx, call, agent).await };
    let Some(answer) = answer else {
        // A real call goes on, because its steps look for slots too.
        return validate_only.then(|| slots::not_checked(agent));
    };
    // `DROP DATABASE` drops the slots, whatever the account's privileges.
    let mut found = Slots { lacks_privilege: answer.lacks_privilege && !is_deletion, ..Slots::default() };
    for slot in answer.slots {
        if let Ok(tenant) = TenantId::parse(&slot.tenant_id) {
            let name: String = slot.name.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect();
            found.names.entry(tenant).or_default().push(name);
        }
    }
    slots::consequence(&state, &tenants, &found)
}

async fn ask(ctx: &HandlerContext, call: &AdmittedCall, agent: &Name) -> Option<v1::ForeignSlots> {
    let request = LeaderRequest::Slots(agent.clone());
    match timeout_at(call.deadline - MARGIN, ask_leader(&ctx.node.consensus, &request)).await {
        Ok(Ok(LeaderResponse::Payload(bytes))) => v1::ForeignSlots::decode(bytes.as_slice()).ok(),
        _ => None,
    }
}
