//! Compares a tenant list with the registry. The registry validates all changes before the first change is made.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use reeve_client::v1::{self, tenant::Class, tenant::State};
use reeve_convert as convert;
use reeve_domain::consequence::Consequence;
use reeve_domain::values::Claim;

use super::Apply;
use super::Problems;
use super::claims::{self, Holders};
use super::column::Position;
use super::entry::Entry;
use crate::args::claim;
use crate::commands::group::views::Group;
use crate::commands::tenant::set::edit::{Edit, claims_of};
use crate::commands::{group, region, schema, tenant};
use crate::failure::{Exit, Failure};
use crate::output::plain;
use crate::session::Session;

/// At most this many rows are checked or applied concurrently. The number equals the default limit on concurrent
/// operations per server.
pub(crate) const AT_ONCE: usize = 8;

/// The planned work for one row.
pub(super) struct Step {
    pub position: Position,
    pub entry: Entry,
    pub action: Action,
    /// Descriptions of the changes, for the report.
    pub details: Vec<String>,
    /// The claims (domains, headers or subjects) that the file moves from this tenant to another tenant.
    pub hands_over: BTreeSet<Claim>,
    /// The claims that this tenant loses, and that the file gives to no other tenant.
    pub removes: BTreeSet<Claim>,
}

pub(super) enum Action {
    Create(Box<v1::CreateTenantRequest>),
    /// Wait for the operation that an earlier run started, then update the tenant.
    Finish(Box<v1::Tenant>),
    Update(Box<v1::Tenant>),
    Unchanged,
}

pub(super) async fn make(
    session: &Session,
    args: &Apply,
    entries: Vec<(Position, Entry)>,
    problems: &mut Problems,
) -> Result<Vec<Step>, Failure> {
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let (tenants, _) = tenant::list(session, "", State::Unspecified).await?;
    let by_slug: BTreeMap<&str, &v1::Tenant> = tenants.iter().map(|one| (one.slug.as_str(), one)).collect();
    let moving = moving_claims(&entries, &tenants, problems);
    // A failure matters only to a new tenant whose row names no region.
    let default_region = region::given_or_only(args.region.as_deref(), session).await;
    let checks = entries.into_iter().map(async |(position, entry)| {
        let existing = by_slug.get(entry.slug.as_str()).copied();
        (position, step(session, args, &default_region, position, entry, existing, &moving).await)
    });
    let mut checks = stream::iter(checks).buffered(AT_ONCE);
    let mut steps = Vec::new();
    while let Some((position, checked)) = checks.next().await {
        match checked {
            Ok(step) => steps.push(step),
            Err(failure) if is_about_row(&failure) => problems.add(position, row_message(&failure)),
            Err(failure) => {
                return Err(failure.doing(format!("{position} could not be checked; nothing was changed")));
            }
        }
    }
    check_capacity(session, &steps, problems).await?;
    Ok(steps)
}

/// Returns the claims that the file assigns to one tenant but that currently belong to another tenant. Adds a problem
/// for each such claim, unless the current owner's row removes the claim.
fn moving_claims(
    entries: &[(Position, Entry)],
    tenants: &[v1::Tenant],
    problems: &mut Problems,
) -> BTreeSet<Claim> {
    let held =
        tenants.iter().flat_map(|one| claims_of(one).into_iter().map(|claim| (claim, one.slug.as_str())));
    let holders: Holders<'_> = held.collect();
    let gives_up = |holder: &str, claim: &Claim| {
        entries.iter().any(|(_, other)| other.slug == holder && other.drops(claim))
    };
    let mut moving = BTreeSet::new();
    for (position, entry) in entries {
        let refuse = |why: String| problems.add(*position, why);
        moving.extend(claims::taken_over(&entry.slug, &entry.claims, &holders, gives_up, refuse));
    }
    moving
}

async fn step(
    session: &Session,
    args: &Apply,
    default_region: &Result<String, Failure>,
    position: Position,
    entry: Entry,
    existing: Option<&v1::Tenant>,
    moving: &BTreeSet<Claim>,
) -> Result<Step, Failure> {
    // Leave out the claims that move between tenants. During validation they still belong to their old tenants, so
    // the registry would refuse them.
    let mut trial = entry.clone();
    trial.claims.retain(|claim| !moving.contains(claim));
    let (action, details, hands_over) = match existing {
        None => {
            let request = create_request(session, args, default_region, &entry).await?;
            let trial = v1::CreateTenantRequest {
                request_id: reeve_client::request_id(),
                claims: trial.claims.iter().map(convert::claim).collect(),
                validate_only: true,
                ..request.clone()
            };
            session.api()?.tenants().create_tenant(session.ask(trial)).await?;
            let details = creation_details(&request, &entry);
            (Action::Create(Box::new(request)), details, BTreeSet::new())
        }
        Some(existing) => {
            check_fixed_columns(session, &entry, existing).await?;
            let trial = trial.edit(existing).without_etag();
            if !trial.changes().is_empty() {
                trial.send(session, true).await?;
            }
            let details = entry.edit(existing).changes();
            let action = match existing.state() {
                State::Provisioning | State::Failed => Action::Finish(Box::new(existing.clone())),
                _ if details.is_empty() => Action::Unchanged,
                _ => Action::Update(Box::new(existing.clone())),
            };
            (action, details, &claims_of(existing) & moving)
        }
    };
    let mut removes = existing.map(claims_of).unwrap_or_default();
    removes.retain(|claim| entry.drops(claim) && !moving.contains(claim));
    Ok(Step { position, entry, action, details, hands_over, removes })
}

pub(super) fn consequence(steps: &[Step]) -> Option<Consequence> {
    claims::removal(
        steps.iter().flat_map(|step| step.removes.iter().map(move |claim| (claim, step.entry.slug.as_str()))),
    )
}

impl Step {
    /// The edit that makes the tenant match the row. It keeps a claim that was added after the plan was made.
    pub fn edit(&self, tenant: &v1::Tenant) -> Edit {
        let mut edit = self.entry.edit(tenant);
        edit.wanted.claims.extend(&claims_of(tenant) - &self.removes);
        edit
    }
}

impl Entry {
    /// Whether the tenant must not keep this claim.
    fn drops(&self, claim: &Claim) -> bool {
        self.claim_kinds.contains(&claim::kind(claim)) && !self.claims.contains(claim)
    }

    /// The edit that makes a tenant match this entry.
    pub fn edit(&self, tenant: &v1::Tenant) -> Edit {
        let mut edit = Edit::of(tenant);
        let wanted = &mut edit.wanted;
        if let Some(name) = &self.name {
            wanted.display_name.clone_from(name);
        }
        wanted.claims.retain(|claim| !self.drops(claim));
        wanted.claims.extend(self.claims.clone());
        wanted.labels.extend(self.labels.clone());
        wanted.settings.extend(self.settings.clone());
        edit
    }
}

async fn create_request(
    session: &Session,
    args: &Apply,
    default_region: &Result<String, Failure>,
    entry: &Entry,
) -> Result<v1::CreateTenantRequest, Failure> {
    let home = match (&entry.region, default_region) {
        (Some(home), _) | (None, Ok(home)) => home,
        (None, Err(failure)) => {
            let why = if failure.why.is_empty() { &failure.what } else { &failure.why };
            let what = format!("a new tenant needs a region ({why}); fill it in, or pass --region");
            return Err(Failure::usage(what, ""));
        }
    };
    let channel = entry.channel.as_deref().or(args.channel.as_deref());
    let channel = channel
        .ok_or_else(|| Failure::usage("a new tenant needs a channel; fill it in, or pass --channel", ""))?;
    let version = entry.schema_version.as_deref().unwrap_or("0");
    Ok(v1::CreateTenantRequest {
        slug: entry.slug.clone(),
        display_name: entry.name.clone().unwrap_or_default(),
        region_policy: Some(v1::RegionPolicy {
            home: home.clone(),
            allowed: entry.allowed_regions.iter().flatten().cloned().collect(),
        }),
        class: entry.class.unwrap_or(Class::Shared).into(),
        claims: entry.claims.iter().map(convert::claim).collect(),
        schema: Some(v1::SchemaPolicy {
            channel: channel.to_owned(),
            target_version: schema::version_number(session, channel, version, false).await?,
            ..Default::default()
        }),
        allowlist_cidrs: entry.allowlist.iter().flatten().cloned().collect(),
        limits: entry.connections.map(|connections| v1::Limits { connections }),
        locale: entry.locale.clone().unwrap_or_default(),
        settings: Some(convert::settings(&entry.settings)),
        labels: entry.labels.clone().into_iter().collect(),
        turn: args.order.wire(),
        ..Default::default()
    })
}

fn creation_details(request: &v1::CreateTenantRequest, entry: &Entry) -> Vec<String> {
    let given = [
        ("region", request.region_policy.as_ref().map(|policy| policy.home.clone())),
        ("allowed_regions", entry.allowed_regions.as_ref().map(joined)),
        ("channel", request.schema.as_ref().map(|schema| schema.channel.clone())),
        ("schema_version", entry.schema_version.clone()),
        ("class", entry.class.map(class_name)),
        ("allowlist", entry.allowlist.as_ref().map(joined)),
        ("connections", entry.connections.map(|number| number.to_string())),
        ("locale", entry.locale.clone()),
    ];
    let given = given.into_iter().filter_map(|(column, value)| Some(format!("{column} {}", value?)));
    given.chain(entry.edit(&v1::Tenant::default()).changes()).collect()
}

/// Some columns apply only to new tenants. Refuses the row if such a column differs from the existing tenant's value.
async fn check_fixed_columns(session: &Session, entry: &Entry, tenant: &v1::Tenant) -> Result<(), Failure> {
    if tenant.state() == State::Deleting {
        let why = format!("{} is being deleted; wait until it is gone, or remove the row", tenant.slug);
        return Err(Failure::usage(why, ""));
    }
    let regions = tenant.region_policy.clone().unwrap_or_default();
    let schema = tenant.schema.clone().unwrap_or_default();
    let with_home = |others: &BTreeSet<String>| joined(others.iter().chain([&regions.home]));
    let version = match &entry.schema_version {
        Some(version) => Some(schema::version_number(session, &schema.channel, version, false).await?),
        None => None,
    };
    let version = version.filter(|version| *version != schema.applied_version);
    let locale = entry.locale.as_ref().map(|locale| locale.replace('_', "-"));
    let connections = tenant.limits.unwrap_or_default().connections;
    let columns = [
        ("region", entry.region.clone(), regions.home.clone()),
        ("allowed_regions", entry.allowed_regions.as_ref().map(with_home), joined(&regions.allowed)),
        ("channel", entry.channel.clone(), schema.channel),
        ("schema_version", version.map(|n| n.to_string()), schema.target_version.to_string()),
        ("class", entry.class.map(class_name), class_name(tenant.class())),
        ("allowlist", entry.allowlist.as_ref().map(joined), joined(&tenant.allowlist_cidrs)),
        ("connections", entry.connections.map(|n| n.to_string()), connections.to_string()),
        ("locale", locale, tenant.locale.clone()),
    ];
    let differences = columns.into_iter().filter_map(|(column, wanted, actual)| {
        let wanted = wanted.filter(|wanted| !wanted.eq_ignore_ascii_case(&actual))?;
        let next = match column {
            "allowlist" => "change it with `reeve tenant allowlist`",
            "region" | "allowed_regions" | "class" | "connections" => "change it with `reeve tenant set`",
            _ => "it is set only when a tenant is created",
        };
        Some(format!("{column}: {} has {actual:?}, not {wanted:?}; {next}", tenant.slug))
    });
    match differences.collect::<Vec<_>>().join(". ") {
        none if none.is_empty() => Ok(()),
        differences => Err(Failure::usage(differences, "")),
    }
}

/// Checks that the regions have capacity for all new tenants together. The registry has only checked them one by one.
async fn check_capacity(session: &Session, steps: &[Step], problems: &mut Problems) -> Result<(), Failure> {
    if !steps.iter().any(|step| matches!(step.action, Action::Create(_))) {
        return Ok(());
    }
    let groups = group::all(session, "").await?.groups;
    let mut wanted: BTreeMap<(&str, Class), usize> = BTreeMap::new();
    for step in steps {
        let Action::Create(request) = &step.action else {
            continue;
        };
        let region = request.region_policy.as_ref().map_or("", |policy| &policy.home);
        let count = wanted.entry((region, request.class())).or_default();
        *count += 1;
        if let Some(why) = shortage(&groups, region, request.class(), *count) {
            problems.add(step.position, why);
        }
    }
    Ok(())
}

/// Why a region cannot take `count` more tenants of a class.
pub(crate) fn shortage(groups: &[Group], region: &str, class: Class, count: usize) -> Option<String> {
    let open = groups.iter().filter(|group| group.region == region && !group.fenced);
    let free = open.map(|group| match class {
        Class::Dedicated => u32::from(group.databases == 0),
        _ => group.capacity.saturating_sub(group.databases),
    });
    let (free, class) = (free.fold(0, u32::saturating_add), class_name(class));
    (count > free as usize).then(|| {
        format!("region {region} has capacity for only {free} more {class} tenants; add an agent there")
    })
}

/// Whether a failure concerns only one row, as opposed to a registry error or a missing permission.
pub(crate) fn is_about_row(failure: &Failure) -> bool {
    !matches!(failure.exit, Exit::Error | Exit::Auth | Exit::Unavailable)
}

/// Formats a failure as one line, and replaces the name of an API field by the name of the file's column.
pub(super) fn row_message(failure: &Failure) -> String {
    const COLUMNS: [(&str, &str); 6] = [
        ("schema.channel:", "channel:"),
        ("schema.target_version:", "schema_version:"),
        ("--schema-version", "schema_version:"),
        ("limits.connections:", "connections:"),
        ("display_name:", "name:"),
        ("allowlist_cidrs:", "allowlist:"),
    ];
    let what = failure.what.strip_prefix("tenant.").unwrap_or(&failure.what);
    let renamed = |(field, column): &(&str, &str)| Some(format!("{column}{}", what.strip_prefix(field)?));
    let what = COLUMNS.iter().find_map(renamed).unwrap_or_else(|| what.to_owned());
    match failure.why.as_str() {
        "" => what,
        why => format!("{what}: {why}"),
    }
}

fn class_name(class: Class) -> String {
    plain(class.as_str_name(), "CLASS_")
}

/// Joins the items with spaces, sorted and without duplicates.
fn joined<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    let items: BTreeSet<&str> = items.into_iter().map(String::as_str).collect();
    Vec::from_iter(items).join(" ")
}
