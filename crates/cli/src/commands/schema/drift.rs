//! `reeve schema drift`: compares each tenant's database with the schema that its migrations should have produced.

use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_client::v1::get_schema_status_request::Listed;
use serde::Serialize;
use tokio::time::Instant;

use super::{Versions, status};
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, table, time, wrap};
use crate::session::Session;

const POLL_EVERY: Duration = Duration::from_millis(250);

/// Find tenants whose schema has drifted, and list the objects that differ
///
/// Each tenant's database is compared with the schema that its migrations should have produced.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve schema drift shop\n  reeve schema drift shop --tenant cho-ray\n  reeve schema drift shop --last -o json\n\nExits with 10 if a tenant has drifted or could not be checked. Every tenant is also checked once a day."
)]
pub struct Drift {
    /// The channel's name
    channel: String,
    /// Only this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Show the results of the last checks, without checking again
    #[arg(long)]
    last: bool,
}

pub async fn run(args: Drift, session: &Session) -> Result<(), Failure> {
    let request = v1::GetSchemaStatusRequest {
        channel: args.channel.clone(),
        tenant: args.tenant.unwrap_or_default(),
        ..Default::default()
    };
    if !args.last {
        check(session, &request).await?;
    }
    let status = status::list(session, request, Listed::Drifted).await?;
    let view = View {
        names: Versions::of(session, &args.channel).await?,
        channel: args.channel,
        tenant_count: status.versions.iter().map(|version| version.tenant_count).sum(),
        checked: status.drift_checked_count,
        drifted: status.drifted_count,
        tenants: status.tenants.into_iter().map(Tenant::from).collect(),
    };
    session.print(&view)?;
    if view.tenants.is_empty() {
        return Ok(());
    }
    let failed = view.tenants.iter().filter(|tenant| !tenant.error.is_empty()).count();
    let what = format!("{} drifted, {failed} could not be checked", view.drifted);
    Err(Failure::new(Exit::Found, what, "")
        .fix("undo the change in the database, or put it into a migration"))
}

/// Queues the checks, and waits until they have run.
async fn check(session: &Session, of: &v1::GetSchemaStatusRequest) -> Result<(), Failure> {
    let request = v1::CheckDriftRequest {
        request_id: session.request_id(),
        channel: of.channel.clone(),
        tenant: of.tenant.clone(),
        validate_only: false,
    };
    let queued = session.api()?.migrations().check_drift(session.ask(request)).await;
    queued.map_err(|status| super::refused(status, "nothing was checked"))?;
    let (began, mut shown) = (Instant::now(), Instant::now());
    loop {
        let pending = status::page(session, of.clone(), Listed::Unspecified, 0).await?.drift_pending_count;
        if pending == 0 {
            return Ok(());
        }
        if began.elapsed() > session.wait_timeout() {
            let why = format!("{pending} tenants are not checked yet; the checks continue");
            let fix = format!("`reeve schema drift {} --last` shows the results so far", of.channel);
            return Err(Failure::new(Exit::TimedOut, "stopped waiting", why).fix(fix));
        }
        if shown.elapsed().as_secs() >= 5 {
            session.print_note(&format!("{pending} tenants left to check"));
            shown = Instant::now();
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

#[derive(Debug, Serialize)]
struct View {
    #[serde(skip)]
    names: Versions,
    channel: String,
    tenant_count: u32,
    checked: u32,
    drifted: u32,
    /// The tenants that have drifted or could not be checked.
    tenants: Vec<Tenant>,
}

#[derive(Debug, Serialize)]
struct Tenant {
    id: String,
    slug: String,
    version: u32,
    check_time: String,
    /// The first 32 differences.
    differences: Vec<String>,
    difference_count: u32,
    error: String,
}

impl From<v1::TenantSchema> for Tenant {
    fn from(wire: v1::TenantSchema) -> Tenant {
        let drift = wire.drift.unwrap_or_default();
        Tenant {
            id: wire.tenant_id,
            slug: wire.slug,
            version: wire.version,
            check_time: time(wire.drift_check_time),
            differences: drift.differences,
            difference_count: drift.difference_count,
            error: wire.drift_error,
        }
    }
}

impl Show for View {
    fn page(&self) -> Page {
        let rows = self.tenants.iter().flat_map(|tenant| {
            let more = (tenant.difference_count as usize).saturating_sub(tenant.differences.len());
            let more = (more > 0).then(|| format!("and {more} more"));
            let error = (!tenant.error.is_empty()).then(|| format!("not checked: {}", tenant.error));
            let lines = tenant.differences.iter().cloned().chain(more).chain(error);
            lines.map(|line| vec![tenant.slug.clone(), self.names.label(tenant.version), line])
        });
        let summary =
            format!("{} of {} tenants checked, {} drifted", self.checked, self.tenant_count, self.drifted);
        match self.tenants.is_empty() {
            true => Page::from(summary),
            false => table([col("TENANT"), col("VERSION"), wrap("DIFFERENCE")], rows).and(summary),
        }
    }
}
