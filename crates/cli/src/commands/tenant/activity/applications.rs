//! Shows a tenant's sessions by application, and ends all sessions of one application.

use reeve_client::v1;
use reeve_convert::sessions;
use serde::Serialize;

use super::{Activity, members};
use crate::args::dry_run;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, printable, rounded_duration, spare, table};
use crate::session::Session;

/// The sessions of one application, on all members together.
#[derive(Debug, Serialize)]
pub struct Application {
    pub application: String,
    pub session_count: u32,
    pub active_count: u32,
    pub idle_in_transaction_count: u32,
    pub waiting_count: u32,
    pub cancellable_count: u32,
    pub oldest_transaction_ms: Option<u64>,
}

pub(super) fn of(members: &[v1::MemberActivity]) -> Vec<Application> {
    let all = sessions::applications(members).into_iter().map(|one| Application {
        application: one.application,
        session_count: one.session_count,
        active_count: one.active_count,
        idle_in_transaction_count: one.idle_in_transaction_count,
        waiting_count: one.waiting_count,
        cancellable_count: one.cancellable_count,
        oldest_transaction_ms: one.oldest_transaction_ms,
    });
    all.collect()
}

pub(super) fn page(applications: &[Application]) -> Page {
    let row = |one: &Application| {
        vec![
            printable(&one.application),
            one.session_count.to_string(),
            one.active_count.to_string(),
            one.idle_in_transaction_count.to_string(),
            one.waiting_count.to_string(),
            one.oldest_transaction_ms.map(rounded_duration).unwrap_or_default(),
        ]
    };
    let head = [
        col("APPLICATION"),
        col("SESSIONS"),
        col("ACTIVE"),
        spare("IDLE IN TRANSACTION"),
        col("WAITING"),
        spare("OLDEST TRANSACTION"),
    ];
    table(head, applications.iter().map(row)).under("Sessions by application")
}

/// The result of `--terminate-application`.
#[derive(Debug, Serialize)]
struct Ended {
    application: String,
    ended_count: u32,
    /// The members on which sessions may remain, each with the reason.
    not_checked: Vec<String>,
}

impl Ended {
    /// `verb` is "ended" or "would end".
    fn sentence(&self, verb: &str) -> String {
        let noun = if self.ended_count == 1 { "session" } else { "sessions" };
        format!("{verb} {} {noun} of the application {:?}", self.ended_count, self.application)
    }
}

impl Show for Ended {
    fn page(&self) -> Page {
        self.sentence("ended").into()
    }
}

pub(super) async fn end(args: &Activity, application: &str, session: &Session) -> Result<(), Failure> {
    let mut ended = Ended { application: application.to_owned(), ended_count: 0, not_checked: Vec::new() };
    if args.trial.dry_run {
        let mut members = members(session, &args.tenant, None).await?;
        if let Some(name) = &args.member {
            members.retain(|one| one.member == *name);
            if members.is_empty() {
                let why = format!("it is not a server of the group of {}", args.tenant);
                return Err(Failure::new(Exit::NotFound, format!("no member {name}"), why));
            }
        }
        ended.ended_count = sessions::cancellable_count(&members, application);
        ended.not_checked = members.iter().filter_map(why_not_counted).collect();
        dry_run::print_result(session, ended.sentence("would end"), &ended)?;
    } else {
        let request = v1::CancelSessionRequest {
            tenant: args.tenant.clone(),
            member: args.member.clone().unwrap_or_default(),
            terminate: true,
            application: Some(application.to_owned()),
            ..Default::default()
        };
        let answer = session.api()?.usage().cancel_session(session.ask(request)).await?.into_inner();
        ended.ended_count = answer.ended_count;
        let unchecked = answer.members_not_checked.iter();
        ended.not_checked = unchecked.map(|one| format!("{}: {}", one.member, one.reason)).collect();
        session.print(&ended)?;
    }
    if ended.not_checked.is_empty() {
        return Ok(());
    }
    let what = "the application's sessions on some members were not checked";
    let fix = format!("`reeve tenant status {}` shows its hosts", args.tenant);
    Err(Failure::new(Exit::Unavailable, what, ended.not_checked.join("; ")).fix(fix))
}

fn why_not_counted(member: &v1::MemberActivity) -> Option<String> {
    (!member.error.is_empty()).then(|| format!("{}: {}", member.member, member.error))
}
