//! `reeve tenant adopt`: makes databases of an external or a taken-over server tenants, without copying them.

use std::collections::BTreeSet;

use clap::Args;
use reeve_client::v1::{self, claim::Kind, tenant::State};
use reeve_convert::typed::label;

use super::batch::{self, Request};
use super::plan::{self, Plan};
use super::report::{self, Outcome, Row, Words};
use crate::args::dry_run::DryRunArgs;
use crate::commands::tenant::databases::{Chosen, Selection};
use crate::commands::tenant::{self, default_channel};
use crate::commands::{group, schema};
use crate::failure::{Exit, Failure, refused};
use crate::output::Page;
use crate::session::Session;

const WORDS: Words = Words { done: "adopted", skipped: "already a tenant" };
const HELP: &str = "Examples:
  reeve tenant adopt --databases 'shop_*' --dry-run
  reeve tenant adopt --databases 'shop_*' --strip-prefix shop_ --domain-template '{slug}.example.com'
  reeve tenant adopt 'Clinic A-1' --slug a1 --group rds-1 --channel ehr

No row is copied, and applications go on with their old URL. The dry run also works without a channel. Databases that \
cannot be adopted are left out, and so are those that are tenants already, so the command can be repeated.
`reeve tenant seal` then refuses the old logins, and `reeve tenant release` gives a database back.";

/// Make existing databases of an external or a taken-over server tenants, where they are
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Adopt {
    /// The databases' names; case matters
    #[arg(value_name = "DATABASE", required_unless_present_any = ["databases", "list"])]
    names: Vec<String>,
    #[command(flatten)]
    selection: Selection,
    /// The external or taken-over group whose server has the databases; by default the only one
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// The schema channel whose migrations built the databases; by default the only one
    #[arg(long, value_name = "NAME")]
    channel: Option<String>,
    /// The version that the databases are at; by default, what each one's migration history says
    #[arg(long, value_name = "VERSION")]
    schema_version: Option<String>,
    /// The slug for a single database; by default it is formed from the database's name
    #[arg(long, value_name = "SLUG", conflicts_with_all = ["databases", "list"])]
    slug: Option<String>,
    /// The domains for a single database
    #[arg(long, value_delimiter = ',', value_name = "DOMAINS", conflicts_with_all = ["databases", "list"])]
    domain: Vec<String>,
    /// Other regions that may hold the tenants' data
    #[arg(long, value_delimiter = ',', value_name = "REGIONS")]
    allow_region: Vec<String>,
    /// The connection limit for each tenant's own logins; the old logins keep theirs
    #[arg(long, value_name = "N")]
    connections: Option<u32>,
    /// Labels
    #[arg(long, value_delimiter = ',', value_parser = label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Adopt, session: &Session) -> Result<(), Failure> {
    if args.names.len() > 1 && (args.slug.is_some() || !args.domain.is_empty()) {
        return Err(Failure::usage("--slug and --domain are for a single database", "")
            .fix("use --strip-prefix and --domain-template, or a --list file"));
    }
    let dry_run = args.trial.dry_run;
    let question = question(&args, session).await?;
    let chosen = choose(&args, &question.group, session).await?;
    let (tenants, _) = tenant::list(session, "", State::Unspecified).await?;
    let mut rows = rows(&chosen, &question.group, &tenants, dry_run);
    plan::check(session, &question, &mut rows).await?;
    for (row, chosen) in rows.iter_mut().zip(chosen) {
        if row.request.is_none() && !question.channel.is_empty() {
            row.request = Some(Request::Adopt(Box::new(request(&args, &question, chosen))));
        }
    }
    let sent = batch::run(session, &mut rows, WORDS, dry_run).await;
    let is_wide = session.page_options().wide;
    let top = match (dry_run, &sent) {
        (true, _) => plan::page(&rows, is_wide),
        (false, Ok(())) => plan::tenants_page(&rows, is_wide),
        (false, Err(_)) => Page::default(),
    };
    sent.and(report::conclude(session, &rows, top, WORDS, dry_run))
}

/// Settles the group, the channel and the version. Only in a dry run can the channel stay empty.
async fn question(args: &Adopt, session: &Session) -> Result<v1::GetAdoptionPlansRequest, Failure> {
    let group = match &args.group {
        Some(group) => group.clone(),
        None => only_shared_group(session).await?,
    };
    let channel = match &args.channel {
        Some(channel) => Ok(channel.clone()),
        None => default_channel::for_new_tenant(session).await,
    };
    let channel = match channel {
        Err(failure)
            if failure.exit == Exit::Usage && args.trial.dry_run && args.schema_version.is_none() =>
        {
            session.print_note(&format!("note: {} ({}), so drift is not checked", failure.what, failure.why));
            String::new()
        }
        other => other?,
    };
    let schema_version = match &args.schema_version {
        Some(version) => Some(schema::version_number(session, &channel, version, true).await?),
        None => None,
    };
    Ok(v1::GetAdoptionPlansRequest { group, channel, schema_version, ..Default::default() })
}

async fn only_shared_group(session: &Session) -> Result<String, Failure> {
    let groups = group::all(session, "").await?.groups;
    // A server that was given back leaves a fenced group behind.
    let shared = groups
        .into_iter()
        .filter(|group| group.external.is_some() || (group.taken_over.is_some() && !group.fenced));
    let names: Vec<String> = shared.map(|group| group.name).collect();
    let what = "no external or taken-over group was chosen";
    match names.as_slice() {
        [name] => Ok(name.clone()),
        [] => Err(Failure::usage(what, "there is none yet").fix(
            "add a server that you run with `reeve host invite agent --take-over`, and a provider's with \
             `reeve host invite agent --external`; or try `reeve dev --postgres URL`",
        )),
        _ => {
            Err(Failure::usage(what, format!("there are several: {}", names.join(", ")))
                .fix("add --group NAME"))
        }
    }
}

async fn choose(args: &Adopt, group: &str, session: &Session) -> Result<Vec<Chosen>, Failure> {
    let request = v1::ListServerDatabasesRequest { group: group.to_owned() };
    let answer = session.api()?.tenants().list_server_databases(session.ask(request)).await;
    let answer = answer.map_err(refused(format!("the databases of group {group} were not listed")))?;
    // A database that Reeve has created is named after its tenant.
    let others = answer.into_inner().databases.into_iter().filter(|one| one.name != one.tenant_id);
    let on_server: Vec<String> = others.map(|one| one.name).collect();
    if let Some(name) = args.names.iter().find(|name| !on_server.contains(name)) {
        let what = format!("group {group} has no database {name:?} to adopt");
        return Err(Failure::new(Exit::NotFound, what, "")
            .fix("case matters in a database's name; for a pattern, use --databases"));
    }
    args.selection.choose_named(&args.names, args.slug.as_deref(), &args.domain, &on_server, session)
}

/// Skips the databases that are tenants already, and refuses those whose slug or domain another tenant has.
fn rows(chosen: &[Chosen], group: &str, tenants: &[v1::Tenant], dry_run: bool) -> Vec<Row> {
    let tenants: Vec<&v1::Tenant> =
        tenants.iter().filter(|tenant| tenant.state() != State::Deleted).collect();
    let claims = tenants.iter().flat_map(|tenant| &tenant.claims);
    let domains: BTreeSet<&String> =
        claims.filter(|claim| claim.kind() == Kind::Domain).map(|claim| &claim.key).collect();
    let mut rows = Vec::new();
    for one in chosen {
        let is_here =
            |placement: &v1::Placement| placement.group == group && placement.database == one.database;
        let existing = tenants.iter().find(|tenant| tenant.placement.as_ref().is_some_and(is_here));
        let mut row = Row::new(existing.map_or(&one.slug, |tenant| &tenant.slug), &one.database);
        let mut plan = Plan::default();
        match existing {
            Some(tenant) if tenant.state() == State::Provisioning && !dry_run => {
                row.request = Some(Request::Finish(tenant.current_operation.clone()));
            }
            Some(_) => row.result = Outcome::Skipped,
            None => {
                plan.domains.clone_from(&one.domains);
                if tenants.iter().any(|tenant| tenant.slug == one.slug) {
                    row.refuse(format!(
                        "another tenant has the slug {}; choose another with --slug or in a --list file",
                        one.slug
                    ));
                }
                for domain in one.domains.iter().filter(|domain| domains.contains(domain)) {
                    row.refuse(format!(
                        "another tenant has the domain {domain}; choose another with --domain or in a --list file"
                    ));
                }
            }
        }
        row.plan = Some(plan);
        rows.push(row);
    }
    rows
}

fn request(args: &Adopt, question: &v1::GetAdoptionPlansRequest, chosen: Chosen) -> v1::AdoptTenantRequest {
    let claim = |key| v1::Claim { kind: Kind::Domain.into(), key };
    v1::AdoptTenantRequest {
        group: question.group.clone(),
        database: chosen.database,
        slug: chosen.slug,
        display_name: chosen.display_name,
        claims: chosen.domains.into_iter().map(claim).collect(),
        channel: question.channel.clone(),
        schema_version: question.schema_version,
        allowed_regions: args.allow_region.clone(),
        limits: args.connections.map(|connections| v1::Limits { connections }),
        labels: args.label.iter().cloned().collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_are_skipped_and_taken_names_are_obstacles() {
        let tenant = |slug: &str, database: &str, state: State| v1::Tenant {
            slug: slug.into(),
            state: state.into(),
            claims: vec![v1::Claim { kind: Kind::Domain.into(), key: format!("{slug}.example") }],
            placement: Some(v1::Placement {
                group: "ext".into(),
                database: database.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let tenants = [tenant("a", "shop_a", State::Active), tenant("b", "shop_b", State::Provisioning)];
        for (database, slug, domain, result, waits) in [
            ("shop_a", "a", "a.example", Outcome::Skipped, false),
            ("shop_b", "b", "b.example", Outcome::Ready, true),
            ("shop_c", "a", "c.example", Outcome::Refused, false),
            ("shop_c", "c", "a.example", Outcome::Refused, false),
            ("shop_c", "c", "c.example", Outcome::Ready, false),
        ] {
            let chosen = Chosen {
                database: database.into(),
                slug: slug.into(),
                display_name: String::new(),
                domains: vec![domain.into()],
            };
            let row = rows(&[chosen], "ext", &tenants, false).remove(0);
            assert_eq!((row.result, row.request.is_some()), (result, waits), "{database} {slug} {domain}");
        }
    }
}
