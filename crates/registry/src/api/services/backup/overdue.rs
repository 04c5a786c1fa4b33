//! Lists the tenants whose backup is overdue.

use reeve_convert as convert;
use reeve_domain::TenantId;
use reeve_domain::backup::schedule;
use reeve_proto::v1;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::{controllers, policy};

/// Returns a page of the tenants whose backup is overdue. A healthy fleet has too few overdue backups to fill a page,
/// so the search usually scans every tenant. It therefore runs on a blocking thread.
pub(super) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::ListSummariesRequest,
    level: ReadConsistency,
) -> Result<v1::ListSummariesResponse, Status> {
    let page = Page::parse(wire.page_size, &wire.page_token, "overdue backups".to_owned())?;
    let after = pagination::key(page.after.as_deref(), TenantId::parse)?;
    let reading = ctx.read(call, level).await?;
    let (caller, action) = (call.caller.clone(), call.action());
    let search = move || -> Result<v1::ListSummariesResponse, Status> {
        let (state, now) = (&reading.state, controllers::now(&reading.state));
        let grant = policy::authorize_role(state, &caller, action)?;
        let overdue = pagination::behind(&state.tenants, after.as_ref())
            .filter(|(_, tenant)| schedule::is_overdue(state, tenant, now) && grant.can_see(state, tenant))
            .map(|(id, _)| id);
        let (shown, next_page_token) = page.cut(overdue, ToString::to_string);
        let summaries = shown.into_iter().map(|id| convert::backup::summary(state, id, now));
        Ok(v1::ListSummariesResponse {
            summaries: summaries.collect(),
            recoverable: Vec::new(),
            next_page_token,
            freshness: Some(reading.freshness),
        })
    };
    let found = tokio::task::spawn_blocking(search).await;
    found.map_err(|error| status::internal("listing overdue backups", &error))?
}
