//! `reeve schema status`: counts the tenants at each version, and lists the tenants that are behind.

use clap::Args;
use reeve_client::v1;
use reeve_client::v1::get_schema_status_request::Listed;
use reeve_proto::paging;
use serde::Serialize;

use super::Versions;
use crate::failure::Failure;
use crate::output::{Freshness, Page, Show, col, cut, pairs, table, time};
use crate::session::Session;

/// The maximum number of tenants to list without `--tenants`.
const NAMED_MAX: u32 = 20;

/// Count a channel's tenants by version, and name those that are behind
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve schema status shop\n  reeve schema status shop --tenants -o json\n  reeve schema status shop --tenant cho-ray\n\nIt reads the registry only, and connects to no database."
)]
pub struct Status {
    /// The channel's name
    channel: String,
    /// List every tenant, not only the first 20 that are behind
    #[arg(id = "all", long = "tenants")]
    all: bool,
    /// Show only this tenant, with its restore points
    ///
    /// A restore point is the time just before one of the tenant's migrations. Use it for a point-in-time restore.
    #[arg(long, conflicts_with = "all")]
    tenant: Option<String>,
}

pub async fn run(args: Status, session: &Session) -> Result<(), Failure> {
    let request = v1::GetSchemaStatusRequest {
        channel: args.channel.clone(),
        tenant: args.tenant.clone().unwrap_or_default(),
        ..Default::default()
    };
    let status = match args.all || args.tenant.is_some() {
        true => list(session, request, Listed::All).await?,
        false => page(session, request, Listed::Behind, NAMED_MAX).await?,
    };
    let names = Versions::of(session, &args.channel).await?;
    let tenants = status.tenants.into_iter().map(|one| Tenant::new(one, &names)).collect();
    session.print(&View {
        names,
        channel: args.channel,
        newest_version: status.newest_version,
        current_version: status.current_version,
        rollout: status.rollout_id,
        drifted: status.drifted_count,
        versions: status.versions.into_iter().map(Version::from).collect(),
        tenants,
        tenants_truncated: !status.next_page_token.is_empty(),
        freshness: Freshness::of(status.freshness),
    })
}

/// Fetches one page of tenants, with the counts for all tenants.
pub(super) async fn page(
    session: &Session,
    request: v1::GetSchemaStatusRequest,
    listed: Listed,
    page_size: u32,
) -> Result<v1::GetSchemaStatusResponse, Failure> {
    let request = v1::GetSchemaStatusRequest { listed: listed.into(), page_size, ..request };
    Ok(session.api()?.migrations().get_schema_status(session.ask(request)).await?.into_inner())
}

/// Like [`page`], but fetches every page.
pub(super) async fn list(
    session: &Session,
    request: v1::GetSchemaStatusRequest,
    listed: Listed,
) -> Result<v1::GetSchemaStatusResponse, Failure> {
    let request = &request;
    let api = session.api()?;
    let mut status = paging::all(|page_token| async move {
        let request = v1::GetSchemaStatusRequest {
            listed: listed.into(),
            page_size: 200,
            page_token,
            ..request.clone()
        };
        api.migrations().get_schema_status(session.ask(request)).await
    })
    .await?;
    status.tenants.sort_by(|a, b| a.slug.cmp(&b.slug));
    Ok(status)
}

/// Fetches a channel's status with all of its tenants.
pub(crate) async fn status_of_channel(
    session: &Session,
    channel: &str,
) -> Result<v1::GetSchemaStatusResponse, Failure> {
    let request = v1::GetSchemaStatusRequest { channel: channel.to_owned(), ..Default::default() };
    list(session, request, Listed::All).await
}

/// Fetches one tenant's schema status.
pub(crate) async fn of_tenant(
    session: &Session,
    channel: &str,
    tenant: &str,
) -> Result<v1::TenantSchema, Failure> {
    let request = v1::GetSchemaStatusRequest {
        channel: channel.to_owned(),
        tenant: tenant.to_owned(),
        ..Default::default()
    };
    Ok(list(session, request, Listed::All).await?.tenants.pop().unwrap_or_default())
}

#[derive(Debug, Serialize)]
struct View {
    #[serde(skip)]
    names: Versions,
    channel: String,
    newest_version: u32,
    current_version: u32,
    /// The open rollout, if any.
    rollout: String,
    drifted: u32,
    versions: Vec<Version>,
    tenants: Vec<Tenant>,
    tenants_truncated: bool,
    freshness: Freshness,
}

#[derive(Debug, Serialize)]
struct Version {
    version: u32,
    name: String,
    tenants: u32,
    behind: u32,
    pinned: u32,
    half_applied: u32,
}

#[derive(Debug, Serialize)]
struct Tenant {
    #[serde(skip)]
    state: String,
    id: String,
    slug: String,
    version: u32,
    /// If the tenant has not applied `version + 1`, this lists the higher versions that the tenant has applied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    later_versions: Vec<u32>,
    wanted_version: u32,
    behind: bool,
    pinned: bool,
    half_applied_file: Option<String>,
    restore_points: Vec<RestorePoint>,
}

#[derive(Debug, Serialize)]
struct RestorePoint {
    before_version: u32,
    time: String,
}

impl From<v1::VersionCount> for Version {
    fn from(wire: v1::VersionCount) -> Version {
        Version {
            version: wire.version,
            name: wire.name,
            tenants: wire.tenant_count,
            behind: wire.behind_count,
            pinned: wire.pinned_count,
            half_applied: wire.half_applied_count,
        }
    }
}

impl Tenant {
    fn new(wire: v1::TenantSchema, names: &Versions) -> Tenant {
        let point = |before_version, at| RestorePoint { before_version, time: time(at) };
        let applied = wire.restore_points.iter().map(|one| point(one.version, one.time));
        let started = wire.half_applied.iter().filter(|half| !half.down);
        Tenant {
            state: reeve_describe::schema::state(&wire, &|number| names.label(number)).words.to_string(),
            restore_points: applied.chain(started.map(|half| point(half.version, half.start_time))).collect(),
            id: wire.tenant_id,
            slug: wire.slug,
            version: wire.version,
            later_versions: wire.later_versions,
            wanted_version: wire.wanted_version,
            behind: wire.behind,
            pinned: wire.pinned,
            half_applied_file: wire.half_applied.map(|half| half.path),
        }
    }

    fn row(&self, names: &Versions) -> Vec<String> {
        vec![
            self.slug.clone(),
            names.label(self.version),
            names.label(self.wanted_version),
            self.state.clone(),
        ]
    }
}

impl Show for View {
    fn page(&self) -> Page {
        let unless_zero = |count: u32| {
            if count > 0 { count.to_string() } else { String::new() }
        };
        let head =
            [col("VERSION"), cut("NAME"), col("TENANTS"), col("BEHIND"), col("PINNED"), col("HALF-APPLIED")];
        let row = |one: &Version| {
            let counts = [one.behind, one.pinned, one.half_applied].map(unless_zero);
            [[one.version.to_string(), one.name.clone(), one.tenants.to_string()], counts].concat()
        };
        let mut page = pairs([
            ("channel", self.channel.clone()),
            ("newest", self.names.label(self.newest_version)),
            ("current", self.names.label(self.current_version)),
            ("rollout", self.rollout.clone()),
            ("drifted", unless_zero(self.drifted)),
        ])
        .and(table(head, self.versions.iter().map(row)));
        if !self.tenants.is_empty() {
            let head = [col("TENANT"), col("VERSION"), col("WANTED"), col("STATE")];
            let more = if self.tenants_truncated { "and more; --tenants lists all" } else { "" };
            page = page.and(table(head, self.tenants.iter().map(|one| one.row(&self.names))).over(more));
        }
        if let [tenant] = self.tenants.as_slice()
            && !tenant.restore_points.is_empty()
        {
            let row = |point: &RestorePoint| vec![self.names.label(point.before_version), point.time.clone()];
            page =
                page.and(table([col("BEFORE VERSION"), col("TIME")], tenant.restore_points.iter().map(row)));
        }
        page
    }
}
