//! `reeve integrity`: shows and starts the checks that find damage in databases.

mod views;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_client::v1::{self, database_integrity::State};
use tokio::time::{Instant, sleep};

use self::views::Results;
use crate::failure::{Exit, Failure};
use crate::session::Session;

const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct Integrity {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the last integrity check of each database on each member
    #[command(
        after_help = "Examples:\n  reeve integrity status cho-ray\n  reeve integrity status --group vn-1 -o json\n\nExit codes: 0 if every database is intact, 10 if one is damaged or not checked."
    )]
    Status(Target),
    /// Check databases for damage now, on every member
    #[command(
        after_help = "Examples:\n  reeve integrity check cho-ray\n  reeve integrity check --group vn-1 --timeout 2h\n\nA check only reads data, at the speed that the agent's setting integrity.rate allows. If the check finds no damage, the alert DataDamaged resolves.\n\nExit codes: 0 if every database is intact, 10 if one is damaged or not checked, 7 if the checks are still running."
    )]
    Check(CheckArgs),
}

#[derive(Debug, Args)]
struct Target {
    /// The tenant's id or slug
    #[arg(required_unless_present = "group", conflicts_with = "group")]
    tenant: Option<String>,
    /// All databases of this group, and its shared catalogs
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
}

#[derive(Debug, Args)]
struct CheckArgs {
    #[command(flatten)]
    target: Target,
    /// Request the checks, and return without waiting for them
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: Integrity, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Status(target) => conclude(session, &target, results(session, &target).await?),
        Verb::Check(args) => check(args, session).await,
    }
}

async fn check(CheckArgs { target, no_wait }: CheckArgs, session: &Session) -> Result<(), Failure> {
    let request = v1::CheckIntegrityRequest {
        group: target.group.clone().unwrap_or_default(),
        tenant: target.tenant.clone().unwrap_or_default(),
    };
    let mut client = session.api()?.integrity();
    let requested = client.check_integrity(session.ask(request)).await?;
    let requested = order(requested.into_inner().request_time);
    let mut databases = results(session, &target).await?;
    if no_wait {
        return session.print(&Results::from(databases));
    }
    let deadline = Instant::now() + session.wait_timeout();
    while databases.iter().any(|one| one.pending) {
        if Instant::now() >= deadline {
            session.print(&Results::from(databases))?;
            let failure = Failure::new(
                Exit::TimedOut,
                "the checks have not finished",
                "they continue in the background",
            );
            return Err(failure
                .fix(format!("`reeve integrity status {}` shows their progress", target.as_argument())));
        }
        sleep(POLL).await;
        databases = results(session, &target).await?;
    }
    let is_old =
        |one: &&mut v1::DatabaseIntegrity| one.state() == State::Intact && order(one.check_time) < requested;
    for one in databases.iter_mut().filter(is_old) {
        one.set_state(State::NotChecked);
        one.detail = "the request was lost; run the check again".to_owned();
    }
    conclude(session, &target, databases)
}

fn order(time: Option<prost_types::Timestamp>) -> Option<(i64, i32)> {
    time.map(|time| (time.seconds, time.nanos))
}

async fn results(session: &Session, target: &Target) -> Result<Vec<v1::DatabaseIntegrity>, Failure> {
    let request = v1::GetIntegrityRequest {
        group: target.group.clone().unwrap_or_default(),
        tenant: target.tenant.clone().unwrap_or_default(),
    };
    let response = session.api()?.integrity().get_integrity(session.ask(request)).await?;
    Ok(response.into_inner().databases)
}

/// Prints the results, and fails unless every database is intact.
fn conclude(
    session: &Session,
    target: &Target,
    databases: Vec<v1::DatabaseIntegrity>,
) -> Result<(), Failure> {
    let members = |state| {
        let names = databases.iter().filter(|one| one.state() == state);
        let names: BTreeSet<&str> = names.map(|one| one.member.as_str()).collect();
        Vec::from_iter(names).join(", ")
    };
    let (damaged, unchecked) = (members(State::Damaged), members(State::NotChecked));
    session.print(&Results::from(databases))?;
    if !damaged.is_empty() {
        let failure = Failure::new(Exit::Found, "damage was found", format!("on {damaged}"));
        return Err(failure.fix("follow the runbook DataDamaged"));
    }
    if !unchecked.is_empty() {
        let failure = Failure::new(Exit::Found, "not everything was checked", format!("on {unchecked}"));
        return Err(
            failure.fix(format!("`reeve integrity check {}` starts a check now", target.as_argument()))
        );
    }
    Ok(())
}

impl Target {
    fn as_argument(&self) -> String {
        match &self.group {
            Some(group) => format!("--group {group}"),
            None => self.tenant.clone().unwrap_or_default(),
        }
    }
}
