//! `reeve tenant activity`: shows a tenant's sessions, slowest statements and largest tables, or signals a session.

mod slow_statements;
mod views;

use clap::{ArgGroup, Args};
use reeve_client::v1;

use self::views::{Activity as Shown, Signalled};
use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::{Exit, Failure};
use crate::session::Session;

const HELP: &str = "Examples:
  reeve tenant activity cho-ray
  reeve tenant activity cho-ray --cancel 4711
  reeve tenant activity cho-ray --terminate 4711 --member vn-2

Statements are shown without literals and comments. --cancel and --terminate are written to the audit log.";

/// Show a tenant's sessions, slowest statements and largest tables, or cancel a statement
#[derive(Debug, Args)]
#[command(after_help = HELP, group = ArgGroup::new("signal").args(["cancel", "terminate"]))]
pub struct Activity {
    /// The tenant's id or slug
    tenant: String,
    /// Cancel the statement that this session is running
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(u32).range(1..))]
    cancel: Option<u32>,
    /// End this session, which rolls back its transaction
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(u32).range(1..))]
    terminate: Option<u32>,
    /// The member that has the session; the primary by default
    #[arg(long, value_name = "MEMBER", requires = "signal")]
    member: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Activity, session: &Session) -> Result<(), Failure> {
    let Some(pid) = args.cancel.or(args.terminate) else {
        let members = members(session, &args.tenant).await?;
        if members.iter().all(|member| !member.error.is_empty()) {
            let errors: Vec<_> = members.iter().map(|m| format!("{}: {}", m.member, m.error)).collect();
            let what = format!("the sessions of {} were not checked", args.tenant);
            let fix = format!("`reeve tenant status {}` shows its hosts", args.tenant);
            return Err(Failure::new(Exit::Unavailable, what, errors.join("; ")).fix(fix));
        }
        return session.print(&Shown::from(members));
    };
    let mut signalled =
        Signalled { member: args.member.unwrap_or_default(), pid, terminated: args.terminate.is_some() };
    if args.trial.dry_run {
        let members = members(session, &args.tenant).await?;
        let is_named =
            |one: &&v1::MemberActivity| signalled.member.is_empty() || one.member == signalled.member;
        let has_session = |one: &&v1::MemberActivity| one.sessions.iter().any(|listed| listed.pid == pid);
        let member = members.iter().find(is_named);
        if let Some(failed) = member.filter(|member| !member.error.is_empty()) {
            let why = format!("{}: {}", failed.member, failed.error);
            return Err(Failure::new(Exit::Unavailable, format!("session {pid} was not checked"), why));
        }
        let Some(member) = member.filter(has_session) else {
            let why = format!("it is not among the sessions of {} on that member", args.tenant);
            return Err(Failure::new(Exit::NotFound, format!("no session {pid}"), why));
        };
        signalled.member.clone_from(&member.member);
        return dry_run::tell(session, signalled.sentence("would be"), signalled);
    }
    let request = v1::CancelSessionRequest {
        tenant: args.tenant,
        pid,
        member: signalled.member,
        terminate: signalled.terminated,
        ..Default::default()
    };
    let answer = session.api()?.usage().cancel_session(session.ask(request)).await?;
    signalled.member = answer.into_inner().member;
    session.print(&signalled)
}

async fn members(session: &Session, tenant: &str) -> Result<Vec<v1::MemberActivity>, Failure> {
    let request = v1::GetActivityRequest { tenant: tenant.to_owned() };
    let answer = session.api()?.usage().get_activity(session.ask(request)).await?;
    Ok(answer.into_inner().members)
}
