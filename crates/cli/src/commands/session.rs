//! `reeve session` and `reeve logout`: list and end people's sessions.

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_pki::Kind;
use reeve_proto::paging;
use serde::Serialize;

use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::Failure;
use crate::output::{Freshness, Page, Show, col, cut, lines, pairs, plain, table, time, to_the_second, wide};
use crate::session::Session;

#[derive(Debug, Args)]
pub struct SessionArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the open sessions, both from browsers and from `reeve login`
    #[command(after_help = "Examples:\n  reeve session ls\n  reeve session ls -o wide")]
    Ls,
    End(End),
}

/// End a person's session immediately
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve session end s_3f9a1c2e7b5d4a60 --reason 'left open on a shared computer'\n\nThe person can sign in again. To prevent that, use `reeve principal revoke`."
)]
struct End {
    /// The session's id, as shown by `reeve session ls`
    session_id: String,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// End the session of `reeve login`, and the browser sessions that it opened
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve logout\n  reeve logout --all\n\nYou stay signed in at the identity provider."
)]
pub struct Logout {
    /// End all of your sessions, in every browser and on every machine
    ///
    /// A certificate from `reeve cluster enroll` keeps working.
    #[arg(long)]
    all: bool,
}

pub async fn run(args: SessionArgs, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Ls => list(session).await,
        Verb::End(args) => end(args, session).await,
    }
}

async fn list(session: &Session) -> Result<(), Failure> {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListSessionsRequest { page_size: 1000, page_token, read: None };
        api.identities().list_sessions(session.ask(request)).await
    })
    .await?;
    let sessions = listed.sessions.into_iter().map(SignIn::from).collect();
    session.print(&SignIns { sessions, freshness: Freshness::of(listed.freshness) })
}

async fn end(args: End, session: &Session) -> Result<(), Failure> {
    let id = args.session_id.to_lowercase();
    let request = session.ask(v1::EndSessionRequest {
        request_id: session.request_id(),
        session_id: id.clone(),
        reason: args.reason,
        validate_only: args.trial.dry_run,
    });
    session.api()?.identities().end_session(request).await?;
    let ended = format!("session {id}");
    match args.trial.dry_run {
        true => dry_run::print_result(session, format!("{ended} would end immediately"), Ended { ended }),
        false => session.print(&Ended { ended }),
    }
}

pub async fn logout(args: Logout, session: &Session) -> Result<(), Failure> {
    let (_, credentials) = session.endpoints()?;
    if !args.all && !matches!(credentials.spiffe().kind(), Kind::Sso(_)) {
        let failure = Failure::usage("you are not signed in", "this context has an enrolled certificate");
        return Err(failure.fix("`reeve logout --all` ends your browser sessions"));
    }
    let request = session.ask(v1::SignOutRequest { all: args.all });
    session.api()?.identities().sign_out(request).await?;
    let ended = match args.all {
        true => "every session of yours",
        false => "your session",
    };
    session.print(&Ended { ended: ended.to_owned() })
}

#[derive(Serialize)]
struct Ended {
    ended: String,
}

impl Show for Ended {
    fn page(&self) -> Page {
        format!("{} has ended", self.ended).into()
    }
}

#[derive(Serialize)]
pub(super) struct SignIn {
    id: String,
    principal_id: String,
    role: String,
    kind: String,
    groups: Vec<String>,
    create_time: String,
    expire_time: String,
    last_use_time: String,
    display_name: String,
    email: String,
    confirm_time: String,
}

impl From<v1::Session> for SignIn {
    fn from(session: v1::Session) -> SignIn {
        SignIn {
            role: plain(session.role().as_str_name(), "ROLE_"),
            kind: plain(session.kind().as_str_name(), "KIND_"),
            id: session.id,
            principal_id: session.principal_id,
            groups: session.groups,
            create_time: time(session.create_time),
            expire_time: time(session.expire_time),
            last_use_time: time(session.last_use_time),
            display_name: session.display_name,
            email: session.email,
            confirm_time: time(session.confirm_time),
        }
    }
}

impl Show for SignIn {
    fn page(&self) -> Page {
        pairs([
            ("you are", self.principal_id.clone()),
            ("name", self.display_name.clone()),
            ("e-mail", self.email.clone()),
            ("role", self.role.clone()),
            ("groups", self.groups.join(", ")),
            ("until", to_the_second(&self.expire_time)),
        ])
    }
}

#[derive(Serialize)]
struct SignIns {
    sessions: Vec<SignIn>,
    freshness: Freshness,
}

impl Show for SignIns {
    fn lines(&self) -> Vec<String> {
        lines(&self.sessions)
    }

    fn names(&self) -> Vec<String> {
        self.sessions.iter().map(|one| one.id.clone()).collect()
    }

    fn page(&self) -> Page {
        let row = |one: &SignIn| {
            vec![
                one.id.clone(),
                one.principal_id.clone(),
                one.role.clone(),
                one.kind.clone(),
                one.display_name.clone(),
                one.email.clone(),
                to_the_second(&one.expire_time),
                to_the_second(&one.last_use_time),
                to_the_second(&one.confirm_time),
                one.groups.join(","),
            ]
        };
        let head = [
            col("SESSION"),
            col("PRINCIPAL"),
            col("ROLE"),
            col("KIND"),
            cut("NAME"),
            cut("EMAIL"),
            cut("EXPIRES"),
            wide("USED"),
            wide("CONFIRMED"),
            wide("GROUPS"),
        ];
        table(head, self.sessions.iter().map(row))
    }
}
