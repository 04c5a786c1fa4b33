//! `reeve tenant errors`: shows the full text of a tenant's errors from PostgreSQL's log. An operation redacts the
//! values in the errors that it reports, but this command shows those values.

use clap::Args;
use reeve_client::v1;
use reeve_convert::audit_event::stamp;
use serde::Serialize;

use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, lines, pairs};
use crate::session::Session;

const HELP: &str = "Examples:
  reeve tenant errors cho-ray --reason 'the rollout failed'
  reeve tenant errors cho-ray --member eu-1 --reason 'the move failed'

The errors are read from PostgreSQL's log on the hosts, which is kept for a day by default. Errors may quote rows, so
this command needs the same permission as a read-only login, and is recorded in the audit log.";

/// Show the full errors of a tenant's migrations, backups, restores and streams
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Errors {
    /// The tenant's id or slug
    tenant: String,
    /// Why you need to see the errors, for the audit log and for approvers
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Read only this member's log; the member may be in any group
    ///
    /// By default, the logs of all members of the tenant's group are read.
    #[arg(long, value_name = "MEMBER")]
    member: Option<String>,
}

#[derive(Debug, Default, Serialize)]
struct Found {
    errors: Vec<Error>,
    /// How far back each member's log was searched.
    searched: Vec<String>,
    not_checked: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Error {
    time: String,
    member: String,
    role: String,
    sqlstate: String,
    message: String,
    detail: String,
    hint: String,
    context: String,
}

pub async fn run(args: Errors, session: &Session) -> Result<(), Failure> {
    let request = v1::ReadErrorsRequest {
        tenant: args.tenant.clone(),
        reason: args.reason,
        member: args.member.unwrap_or_default(),
    };
    let response = session.api()?.usage().read_errors(session.ask(request)).await?;
    let mut found = Found::default();
    for one in response.into_inner().members {
        let member = one.member;
        if !one.not_checked.is_empty() {
            found.not_checked.push(format!("{member}: {}", one.not_checked));
            continue;
        }
        found.searched.push(format!("{member} since {}", stamp(one.since_time).rfc3339()));
        found.errors.extend(one.errors.into_iter().map(|error| Error {
            time: stamp(error.time).rfc3339(),
            member: member.clone(),
            role: error.role,
            sqlstate: error.sqlstate,
            message: error.message,
            detail: error.detail,
            hint: error.hint,
            context: error.context,
        }));
    }
    if found.searched.is_empty() {
        let what = format!("the errors of {} were not read", args.tenant);
        let fix = format!("`reeve tenant status {}` shows its hosts", args.tenant);
        return Err(Failure::new(Exit::Unavailable, what, found.not_checked.join("; ")).fix(fix));
    }
    found.errors.sort_by(|a, b| b.time.cmp(&a.time));
    session.print(&found)
}

impl Show for Found {
    fn page(&self) -> Page {
        let count = match self.errors.len() {
            0 => "no error in".to_owned(),
            _ => "the newest errors first, from".to_owned(),
        };
        let mut heading = format!("{count} the log of {}", self.searched.join(", "));
        heading.extend(self.not_checked.iter().map(|why| format!("\nnot checked: {why}")));
        self.errors.iter().fold(Page::from(heading), |page, error| {
            let fields = [
                ("time", format!("{} on {}, as {}", error.time, error.member, error.role)),
                ("error", format!("{} (SQLSTATE {})", error.message, error.sqlstate)),
                ("detail", error.detail.clone()),
                ("hint", error.hint.clone()),
                ("context", error.context.clone()),
            ];
            page.and(pairs(fields))
        })
    }

    fn lines(&self) -> Vec<String> {
        lines(&self.errors)
    }
}
