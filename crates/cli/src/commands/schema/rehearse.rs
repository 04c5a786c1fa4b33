//! `reeve schema rehearse`: runs pending migrations on scratch copies of the tenants' latest backups.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use clap::Args;
use reeve_client::v1::tenant::State;
use reeve_client::v1::{self, ErrorReason};

use super::branch::BranchArgs;
use super::rehearsal_report::{Report, TenantResult};
use crate::commands::tenant;
use crate::driver::{Driver, Event};
use crate::failure::{Exit, Failure};
use crate::session::{Session, if_allowed};
use crate::signals::Signals;
use crate::wait::{self, ExpectedOutcome};

/// Run pending migrations on scratch copies of the tenants' latest backups
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve schema rehearse shop\n  reeve schema rehearse shop prisma/migrations --sample 10\n  reeve schema rehearse shop prisma/migrations --tenant cho-ray\n\nNothing is pushed, and no tenant is changed. The command exits with 10 if a file fails for a tenant. Otherwise it exits with 1 if a tenant was not checked, for example because it has no backup."
)]
pub struct Rehearse {
    /// The channel's name
    channel: String,
    /// A migration folder to rehearse without pushing it [default: the channel's pushed files]
    #[arg(value_hint = clap::ValueHint::AnyPath)]
    dir: Option<PathBuf>,
    /// Only these tenants [default: all tenants of the channel, except copies]
    #[arg(long = "tenant", value_delimiter = ',', value_name = "TENANT")]
    tenants: Vec<String>,
    /// Only this many tenants: the largest if you may list backups, otherwise evenly spaced by slug
    #[arg(long, conflicts_with = "tenants", value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    sample: Option<u16>,
    /// How many rehearsals to request at once; the servers' limits may queue some of them
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    parallel: u16,
    #[command(flatten)]
    branch: BranchArgs,
}

/// What the rehearsals of one command share.
struct Run<'a> {
    session: &'a Session,
    id: String,
    branch: Option<v1::PushSchemaRequest>,
    /// The operations that have started, and whose end this command has not seen.
    unfinished: RefCell<BTreeSet<String>>,
}

pub async fn run(args: Rehearse, session: &Session) -> Result<(), Failure> {
    let not_rehearsed = |failure: Failure| failure.doing(format!("{} was not rehearsed", args.channel));
    let channel = super::get(session, &args.channel).await.map_err(not_rehearsed)?;
    let (tenants, left_out) = select(&args, session).await.map_err(not_rehearsed)?;
    let branch = match &args.dir {
        Some(dir) => Some(args.branch.upload(session, &channel, dir, false).await.map_err(not_rehearsed)?),
        None => None,
    };
    let run = Run { session, id: reeve_client::request_id(), branch, unfinished: RefCell::default() };
    let mut results = Vec::new();
    let driver = Driver::new(args.parallel.into()).abandon_on(Signals::catch()?);
    let jobs = tenants.iter().map(|tenant| run.rehearse(tenant));
    let driven = driver.run(jobs, |event, progress| {
        if let Event::Ended(_, ended) = event {
            let result = ended.map_err(not_rehearsed)?;
            session.print_note(&format!("{progress} {}: {}", result.slug, result.outcome.as_str()));
            results.push(result);
        }
        Ok(())
    });
    let driven = driven.await;
    run.cancel_unfinished().await;
    driven.map_err(|failure| match failure.exit {
        Exit::Interrupted => Failure { why: String::new(), ..failure },
        _ => failure,
    })?;
    results.sort_by(|a, b| a.slug.cmp(&b.slug));
    let report = Report { channel: args.channel, run: run.id, tenants: results, left_out };
    session.print(&report)?;
    report.verdict()
}

/// The tenants to rehearse, by slug, and the number of tenants that a sample leaves out.
async fn select(args: &Rehearse, session: &Session) -> Result<(Vec<v1::Tenant>, usize), Failure> {
    let uses_channel = |one: &v1::Tenant| one.schema.as_ref().is_some_and(|of| of.channel == args.channel);
    let mut tenants = Vec::new();
    for named in &args.tenants {
        let (found, _) = tenant::get(session, named).await?;
        if !uses_channel(&found) {
            return Err(Failure::usage(format!("{named} does not use channel {}", args.channel), ""));
        }
        tenants.push(found);
    }
    if args.tenants.is_empty() {
        (tenants, _) = tenant::list(session, "", State::Unspecified).await?;
        tenants.retain(|one| {
            uses_channel(one) && !one.is_copy && matches!(one.state(), State::Active | State::Suspended)
        });
    }
    tenants.sort_by(|a, b| a.slug.cmp(&b.slug));
    tenants.dedup_by(|a, b| a.id == b.id);
    let Some(count) = args.sample.map(usize::from).filter(|count| *count < tenants.len()) else {
        return Ok((tenants, 0));
    };
    let left_out = tenants.len() - count;
    let sizes = if_allowed(backup_sizes(session).await)?;
    Ok((sample(tenants, count, sizes.as_ref()), left_out))
}

/// The size of each tenant's database at its latest backup, by the tenant's id.
async fn backup_sizes(session: &Session) -> Result<HashMap<String, u64>, Failure> {
    let listed = crate::commands::backup::list_summaries(session).await?;
    let size = |summary: v1::BackupSummary| Some((summary.tenant_id, summary.latest?.database_bytes));
    Ok(listed.summaries.into_iter().filter_map(size).collect())
}

/// Takes the `count` largest tenants, or evenly spaced ones if their sizes are unknown.
fn sample(
    mut tenants: Vec<v1::Tenant>,
    count: usize,
    sizes: Option<&HashMap<String, u64>>,
) -> Vec<v1::Tenant> {
    let Some(sizes) = sizes else {
        return (0..count).map(|at| tenants[at * tenants.len() / count].clone()).collect();
    };
    tenants.sort_by_key(|one| Reverse(sizes.get(&one.id).copied()));
    tenants.truncate(count);
    tenants
}

impl Run<'_> {
    /// Rehearses one tenant. Fails only if the registry would refuse every tenant, as it does for a wrong folder.
    async fn rehearse(&self, tenant: &v1::Tenant) -> Result<TenantResult, Failure> {
        let id = match self.start(tenant).await {
            Ok(id) => id,
            Err(failure) if is_about_the_branch(&failure) => return Err(failure.without_generic_fix()),
            Err(failure) => return Ok(TenantResult::new(tenant, String::new(), None, Err(failure))),
        };
        self.unfinished.borrow_mut().insert(id.clone());
        let mut data_time = None;
        let applied = wait::quietly(self.session, &id).await.and_then(|ended| {
            self.unfinished.borrow_mut().remove(&id);
            wait::verdict(&ended, ExpectedOutcome::Done)?;
            data_time = ended.data_time;
            let applied = ended.rehearsal.and_then(|rehearsal| rehearsal.result);
            applied.ok_or_else(|| Failure::error(format!("{id} reported no result"), ""))
        });
        Ok(TenantResult::new(tenant, id, data_time, applied))
    }

    async fn start(&self, tenant: &v1::Tenant) -> Result<String, Failure> {
        let request = v1::RehearseMigrationRequest {
            request_id: reeve_client::request_id(),
            tenant: tenant.id.clone(),
            branch: self.branch.clone(),
            run: self.id.clone(),
            validate_only: false,
        };
        let response = self.session.api()?.masks().rehearse_migration(self.session.ask(request)).await?;
        Ok(wait::started(response.into_inner().operation)?.id)
    }

    async fn cancel_unfinished(&self) {
        for id in self.unfinished.take() {
            match self.cancel(&id).await {
                Ok(()) => self.session.print_note(&format!("cancelled {id}")),
                Err(failure) if failure.reason == Some(ErrorReason::OperationEnded) => {}
                Err(failure) => self.session.print_warning(&format!(
                    "warning: {id} was not cancelled, and drops its scratch copy when it ends: {}",
                    failure.what
                )),
            }
        }
    }

    async fn cancel(&self, id: &str) -> Result<(), Failure> {
        let request = v1::CancelOperationRequest {
            request_id: reeve_client::request_id(),
            operation: id.to_owned(),
            reason: "reeve schema rehearse stopped waiting".to_owned(),
            validate_only: false,
        };
        self.session.api()?.operations().cancel_operation(self.session.ask(request)).await?;
        Ok(())
    }
}

fn is_about_the_branch(failure: &Failure) -> bool {
    let field = failure.field.as_deref().unwrap_or_default();
    let first = field.split(['.', '[']).next().unwrap_or_default();
    ["branch", "channel", "layout", "versions", "repeatables", "baseline", "seeds", "history_table"]
        .contains(&first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_largest_tenants_or_evenly_spaced_ones() {
        let taken = |count, sizes: Option<&HashMap<String, u64>>| {
            let tenants = "abcdefg".chars().map(|id| v1::Tenant { id: id.to_string(), ..Default::default() });
            sample(tenants.collect(), count, sizes).into_iter().map(|one| one.id).collect::<String>()
        };
        assert_eq!([1, 3, 6].map(|count| taken(count, None)), ["a", "ace", "abcdef"]);
        let sizes = HashMap::from([("c", 5), ("f", 9), ("g", 0)].map(|(id, size)| (id.to_owned(), size)));
        assert_eq!([1, 3].map(|count| taken(count, Some(&sizes))), ["f", "fcg"]);
    }

    #[test]
    fn only_a_refused_branch_stops_the_other_tenants() {
        for (field, stops) in [
            (Some("versions[2].file"), true),
            (Some("branch.channel"), true),
            (Some("tenant"), false),
            (None, false),
        ] {
            let failure = Failure { field: field.map(Box::from), ..Failure::usage("refused", "") };
            assert_eq!(is_about_the_branch(&failure), stops, "{field:?}");
        }
    }

    #[test]
    fn the_flags_for_reading_a_folder_need_a_folder() {
        for (words, is_valid) in [
            ("schema rehearse shop", true),
            ("schema rehearse shop db --placeholder a=b --repair", true),
            ("schema rehearse shop --placeholder a=b", false),
            ("schema rehearse shop db --role app=application --allow-current-user", true),
            ("schema rehearse shop --role app=application", false),
            ("schema rehearse shop --sample 0", false),
            ("schema rehearse shop --sample 2 --tenant hue", false),
            ("tenant clone pr-1 --from hue --migrations db --repair", true),
            ("tenant clone pr-1 --from hue --repair", false),
        ] {
            let parsed = crate::app::command().try_get_matches_from(format!("reeve {words}").split(' '));
            assert_eq!(parsed.is_ok(), is_valid, "{words}");
        }
    }
}
