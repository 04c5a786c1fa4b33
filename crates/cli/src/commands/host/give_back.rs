//! `reeve host give-back`: ends a takeover.
//!
//! ```text
//! check everything ─► discard replaced databases ─► release the tenants ─► fence the group ─► restart and clean up
//! ```

use std::path::PathBuf;

use clap::Args;
use reeve_client::v1::{self, tenant::State};
use reeve_domain::consequence::{Kind, some_names};
use reeve_domain::takeover::Obstacle;
use reeve_installer::account::context_behind_sudo;
use reeve_installer::takeover::give_back::GiveBack;
use reeve_installer::takeover::{Report, obstacle};
use serde_json::json;

use super::{machine, takeover};
use crate::args::dry_run::DryRunArgs;
use crate::args::question;
use crate::commands::tenant;
use crate::driver::{Driver, Event};
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show};
use crate::session::Session;

use crate::wait::{self, ExpectedOutcome};

/// Equals the default limit on concurrent operations per server.
const AT_ONCE: usize = 8;
const HELP: &str = "Examples:
  reeve host give-back --dry-run
  reeve host give-back --dir ~/reeve --yes

Run the command on the machine that was taken over: with sudo, or with the same --dir as the takeover.
The adopted tenants are released, so applications must use their old URLs again. Their backups stay until they expire.
The server restarts once. After a failure, repeat the command.";

/// Give a taken-over server back to its former service and configuration
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct GiveBackArgs {
    /// The folder that the takeover was given with --dir
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Do not ask for confirmation; this is the default without a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// A tenant of the group, and how many replaced databases it has.
struct Leaving {
    tenant: v1::Tenant,
    replaced: usize,
}

#[derive(serde::Serialize)]
struct GivenBack {
    data_dir: String,
    released: Vec<String>,
}

impl Show for GivenBack {
    fn page(&self) -> Page {
        Page::from(format!("the server in {} is given back", self.data_dir))
    }
}

pub async fn run(args: GiveBackArgs, session: &Session) -> Result<(), Failure> {
    let host = GiveBack::open(args.dir.as_deref())?;
    let behind_sudo = match session.flags().cert {
        None if args.dir.is_none() => context_behind_sudo(session.flags().context.as_deref())?,
        _ => None,
    };
    let behind_sudo = behind_sudo.map(|context| machine::session_as(&context, session));
    let admin = behind_sudo.as_ref().unwrap_or(session);

    let (mut report, mut leaving) = (host.check()?, Vec::new());
    if let Some(group) = host.group() {
        leaving = check_group(group, &host, &mut report, admin).await?;
    }
    let ids: Vec<&str> = leaving.iter().map(|one| one.tenant.id.as_str()).collect();
    host.check_leftovers(&ids, &mut report)?;
    let data_dir = host.data_dir().display().to_string();
    if args.trial.dry_run {
        let would = format!("the server in {data_dir} would be given back");
        return takeover::print_dry_run(
            &report,
            would,
            [("data_dir".to_owned(), json!(data_dir))].into_iter().collect(),
            session,
        );
    }
    takeover::accept(&report, session)?;
    // A person who has accepted a consequence at the terminal is not asked twice.
    let was_asked = report.consequences.iter().any(|one| !session.accepts(one.kind));
    if !(args.yes || was_asked)
        && question::can_ask()
        && !matches!(question::ask("Give the server back? [y/N]").as_str(), "y" | "yes")
    {
        return Err(Failure::usage("nothing was changed", "it was not confirmed"));
    }
    if let Some(group) = host.group() {
        release_all(&leaving, admin).await?;
        retire(group, admin).await?;
    }
    host.run(session)?;
    session.print(&GivenBack { data_dir, released: leaving.into_iter().map(|one| one.tenant.slug).collect() })
}

/// Adds what would happen in the registry to the report. Returns the tenants to release.
async fn check_group(
    name: &str,
    host: &GiveBack,
    report: &mut Report,
    admin: &Session,
) -> Result<Vec<Leaving>, Failure> {
    let request = v1::GetGroupRequest { group: name.to_owned(), ..Default::default() };
    let group =
        admin.api()?.groups().get_group(admin.ask(request)).await?.into_inner().group.unwrap_or_default();
    if group.taken_over.as_ref().is_none_or(|server| server.system_identifier != host.system_identifier()) {
        let failure = Failure::new(Exit::Conflict, format!("group {name} does not run this server"), "");
        return Err(failure.fix("choose the right cluster with --context"));
    }
    report.obstacles.extend(other_members(&group, host.agent_name()));
    fence(name, true, admin).await?;

    let request = v1::GetGroupConfigRequest { group: name.to_owned(), ..Default::default() };
    let config = admin.api()?.groups().get_group_config(admin.ask(request)).await?.into_inner().config;
    let settings = config.unwrap_or_default().settings;
    if !settings.is_empty() {
        let names = some_names(settings.iter().map(|setting| &setting.name));
        report
            .consequences
            .push(Kind::OtherSettings.because(format!("the group's settings no longer apply: {names}")));
    }

    let mut leaving = Vec::new();
    for tenant in tenants(name, admin).await? {
        let request = v1::ListBackupsRequest { tenant: tenant.id.clone(), ..Default::default() };
        let summary = admin.api()?.backups().list_backups(admin.ask(request)).await?.into_inner().summary;
        let one = Leaving { tenant, replaced: summary.map_or(0, |summary| summary.replaced.len()) };
        report.obstacles.extend(check_tenant(&one, admin).await?);
        leaving.push(one);
    }
    let restored: Vec<&String> =
        leaving.iter().filter(|one| one.replaced > 0).map(|one| &one.tenant.slug).collect();
    if !restored.is_empty() {
        let what =
            format!("the databases that restores have replaced are dropped, for {}", some_names(restored));
        report.consequences.push(Kind::BackupLoss.because(what));
    }
    let names = some_names(leaving.iter().map(|one| &one.tenant.slug));
    let released = (!leaving.is_empty())
        .then(|| format!("these tenants are released, and keep their databases: {names}"));
    let first = released.into_iter().chain([format!("group {name} is fenced; its backups stay")]);
    report.changes = first.chain(std::mem::take(&mut report.changes)).collect();
    Ok(leaving)
}

fn other_members(group: &v1::Group, agent: &str) -> Vec<Obstacle> {
    let name = &group.name;
    let in_the_way = |member: &v1::Member| {
        let other = &member.name;
        match *other == group.primary {
            true => obstacle(
                format!("{other} is the primary, and this host is not"),
                format!("make {agent} the primary with `reeve group switchover {name}`"),
            ),
            false => obstacle(
                format!("{other} is a standby"),
                format!("remove it with `reeve group remove-member {name} {other}`"),
            ),
        }
    };
    group.members.iter().filter(|member| member.name != agent).map(in_the_way).collect()
}

async fn tenants(group: &str, admin: &Session) -> Result<Vec<v1::Tenant>, Failure> {
    let request = v1::ListTenantsRequest { group: group.to_owned(), ..Default::default() };
    let mut tenants = tenant::ls::fetch(admin, request, usize::MAX).await?.tenants;
    tenants.retain(|tenant| tenant.state() != State::Deleted);
    Ok(tenants)
}

/// What would prevent the tenant's release.
async fn check_tenant(one: &Leaving, admin: &Session) -> Result<Option<Obstacle>, Failure> {
    let (tenant, slug) = (&one.tenant, &one.tenant.slug);
    if let Some(found) = visible_obstacle(tenant) {
        return Ok(Some(found));
    }
    let request = v1::ListStreamsRequest { tenant: tenant.id.clone(), ..Default::default() };
    if !admin.api()?.cdc().list_streams(admin.ask(request)).await?.into_inner().streams.is_empty() {
        return Ok(Some(obstacle(format!("{slug} has a change stream"), "remove it with `reeve cdc rm`")));
    }
    // The registry validates a release only after the replaced databases are gone.
    let validated = match one.replaced {
        0 => release(tenant, true, admin).await,
        _ => discard(tenant, true, admin).await,
    };
    match validated {
        Ok(()) => Ok(None),
        Err(failure) if failure.exit == Exit::Conflict => {
            let remedy = if failure.fix.is_empty() { "correct that".to_owned() } else { failure.fix };
            Ok(Some(obstacle(format!("{slug} cannot be released: {}", failure.what), remedy)))
        }
        Err(failure) => Err(failure),
    }
}

fn visible_obstacle(tenant: &v1::Tenant) -> Option<Obstacle> {
    let slug = &tenant.slug;
    let (what, remedy) = if tenant.adoption.is_none() {
        (
            "was not adopted, so it has no former owner",
            "move it with `reeve tenant move`, or delete it".to_owned(),
        )
    } else if tenant.legal_hold {
        ("is under a legal hold", format!("move it, or run `reeve tenant unhold {slug}`"))
    } else if tenant.state() == State::Suspended && tenant.fenced_because.is_empty() {
        ("is suspended, and its old logins would work again", format!("run `reeve tenant resume {slug}`"))
    } else {
        return None;
    };
    Some(obstacle(format!("{slug} {what}"), remedy))
}

async fn release_all(leaving: &[Leaving], admin: &Session) -> Result<(), Failure> {
    let jobs = leaving.iter().map(|one| leave(one, admin));
    let run = Driver::new(AT_ONCE).run(jobs, |event, progress| {
        if let Event::Ended(_, released) = event {
            admin.print_note(&format!("{progress} {} released", released?));
        }
        Ok(())
    });
    let fix = "if `reeve op ls` shows a failed release, remove its cause and run `reeve op retry`; then run the same \
               command again";
    run.await.map_err(|failure| failure.fix(fix))
}

/// Returns the tenant's slug.
async fn leave(one: &Leaving, admin: &Session) -> Result<String, Failure> {
    let failed = |failure: Failure| failure.doing(format!("{} was not released", one.tenant.slug));
    if one.replaced > 0 {
        discard(&one.tenant, false, admin).await.map_err(failed)?;
    }
    release(&one.tenant, false, admin).await.map_err(failed)?;
    Ok(one.tenant.slug.clone())
}

async fn discard(tenant: &v1::Tenant, validate_only: bool, admin: &Session) -> Result<(), Failure> {
    let request = v1::DiscardReplacedRequest {
        request_id: reeve_client::request_id(),
        tenant: tenant.id.clone(),
        confirm: tenant.slug.clone(),
        validate_only,
    };
    let operation = admin.api()?.backups().discard_replaced(admin.ask(request)).await?.into_inner().operation;
    if validate_only { Ok(()) } else { finish(operation, admin).await }
}

async fn release(tenant: &v1::Tenant, validate_only: bool, admin: &Session) -> Result<(), Failure> {
    let request = v1::ReleaseTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: tenant.id.clone(),
        validate_only,
        ..Default::default()
    };
    let operation = admin.api()?.tenants().release_tenant(admin.ask(request)).await?.into_inner().operation;
    if validate_only { Ok(()) } else { finish(operation, admin).await }
}

async fn finish(operation: Option<v1::Operation>, admin: &Session) -> Result<(), Failure> {
    let ended = wait::quietly(admin, &wait::started(operation)?.id).await?;
    wait::verdict(&ended, ExpectedOutcome::Done)
}

/// Fences the group, which then gets no new tenant. Fails if one has arrived since the check.
async fn retire(group: &str, admin: &Session) -> Result<(), Failure> {
    fence(group, false, admin).await?;
    let arrived = tenants(group, admin).await?;
    if arrived.is_empty() {
        return Ok(());
    }
    let why =
        format!("group {group} has new tenants: {}", some_names(arrived.iter().map(|tenant| &tenant.slug)));
    let failure = Failure::new(Exit::Conflict, "the server was not given back", why);
    Err(failure.fix(format!("run `reeve group unfence {group}`, move them, and run the command again")))
}

async fn fence(group: &str, validate_only: bool, admin: &Session) -> Result<(), Failure> {
    let given = Some(admin.flags().reason.clone()).filter(|reason| !reason.is_empty());
    let request = v1::FenceGroupRequest {
        request_id: reeve_client::request_id(),
        group: group.to_owned(),
        reason: given.unwrap_or_else(|| "its server is given back".to_owned()),
        confirm: group.to_owned(),
        validate_only,
    };
    admin.api()?.groups().fence_group(admin.ask(request)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_other_member_is_an_obstacle() {
        let members = ["db1", "db2"].map(|name| v1::Member { name: name.into(), ..Default::default() });
        for (count, primary, remedy) in
            [(1, "db1", None), (2, "db1", Some("remove-member")), (2, "db2", Some("switchover"))]
        {
            let group = v1::Group {
                primary: primary.into(),
                members: members[..count].to_vec(),
                ..Default::default()
            };
            let found = other_members(&group, "db1");
            assert_eq!(found.len(), usize::from(remedy.is_some()));
            assert!(
                found.iter().zip(remedy).all(|(found, remedy)| found.remedy.contains(remedy)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn only_an_adopted_tenant_that_may_be_opened_is_released() {
        let adopted = v1::Tenant { adoption: Some(v1::Adoption::default()), ..Default::default() };
        let suspended = v1::Tenant { state: State::Suspended.into(), ..adopted.clone() };
        for (tenant, is_in_the_way) in [
            (v1::Tenant::default(), true),
            (v1::Tenant { legal_hold: true, ..adopted.clone() }, true),
            (v1::Tenant { fenced_because: vec!["a restore".into()], ..suspended.clone() }, false),
            (suspended, true),
            (adopted, false),
        ] {
            assert_eq!(visible_obstacle(&tenant).is_some(), is_in_the_way, "{tenant:?}");
        }
    }
}
