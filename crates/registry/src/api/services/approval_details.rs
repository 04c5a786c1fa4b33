//! Shows what an approval request does, without the tenants that are hidden from the caller.

use reeve_domain::access::policy::Resource;
use reeve_domain::access::policy::approval::{Approval, Call};
use reeve_domain::access::role::Action;
use reeve_domain::consequence::Kind;
use reeve_domain::{State, TenantId};
use reeve_proto::Rpc;

use crate::api::request::fields;
use crate::policy::{self, Caller};

/// How many tenants are listed by name.
const NAMES_MAX: usize = 50;

/// Returns the request's fields as JSON, and the lines of `Approval.details`.
pub(super) fn of(state: &State, caller: &Caller, approval: &Approval) -> (String, Vec<String>) {
    let mut shown = fields::of_stored(&approval.request.action, &approval.request.fields);
    let mut lines = Vec::new();
    if let Some(details) = &approval.request.details {
        let grant = policy::authorize_role(state, caller, Action::ReadOperation).ok();
        let is_own = approval.requester == **caller.id();
        let slug = |id: &TenantId| Resource::of_id(state, id).slug;
        let (seen, hidden): (Vec<&TenantId>, Vec<&TenantId>) =
            details.tenants.iter().partition(|id| grant.as_ref().is_some_and(|grant| grant.can_see_id(id)));
        for id in hidden.iter().copied().filter(|_| !is_own) {
            for name in [slug(id), id.to_string()] {
                shown = shown.replace(&format!("\"{name}\""), "\"(hidden)\"");
            }
        }
        let mut names: Vec<String> = seen.into_iter().map(slug).collect();
        names.sort();
        names.truncate(NAMES_MAX);
        let more = (details.tenant_count as usize).saturating_sub(names.len() + hidden.len());
        names.extend((more > 0).then(|| format!("{more} more")));
        names.extend((!hidden.is_empty()).then(|| format!("{} hidden from you", hidden.len())));
        lines.extend((!names.is_empty()).then(|| format!("tenants: {}", names.join(", "))));

        // A description may name any tenant, such as a copy of the request's tenant.
        for (kind, description) in &details.consequences {
            let words = match is_own || grant.as_ref().is_some_and(|grant| grant.can_see_everything()) {
                true => description.as_str(),
                false => Kind::from_name(kind).map_or(kind.as_str(), |kind| kind.meaning()),
            };
            lines.push(format!("consequence: {words}"));
        }
    }
    lines.extend(fields::lines(&shown));
    (shown, lines)
}

/// The stored request, with its tenant's current etag. Routine work, such as a password rotation, changes the etag but
/// does not outdate the approval.
pub(super) fn message(state: &State, approval: &Approval, call: &Call) -> Vec<u8> {
    let tenant = approval.request.tenant.as_ref().and_then(|id| state.tenants.get(id));
    let renewed = tenant
        .filter(|_| approval.request.basis().is_some())
        .zip(Rpc::from_path(&call.method))
        .and_then(|(tenant, rpc)| fields::with_etag(rpc, &call.message, tenant.etag()));
    renewed.unwrap_or_else(|| call.message.clone())
}
