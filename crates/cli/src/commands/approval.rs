//! `reeve approval`: lists, approves and rejects requests that need a second person's approval. Policies decide which
//! requests need an approval.

use clap::{Args, Subcommand};
use reeve_client::v1;
use serde::Serialize;

use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::{Page, Show, col, lines, plain, table, time, to_the_second, wide, wrap};
use crate::session::Session;

#[derive(Debug, Args)]
pub struct ApprovalArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List open approvals, newest first
    #[command(after_help = "Examples:\n  reeve approval ls\n  reeve approval ls --all -o wide")]
    Ls {
        /// Include approvals that were recently used or rejected, or that recently expired
        #[arg(long)]
        all: bool,
    },
    /// Approve another person's request.
    ///
    /// The requester then has one hour to send the request again. The approval can be used only once.
    #[command(after_help = "Examples:\n  reeve approval approve ap_0123456789ab --reason 'ticket 4711'")]
    Approve(DecideArgs),
    /// Reject a request, or withdraw your own
    #[command(after_help = "Examples:\n  reeve approval reject ap_0123456789ab --reason 'wrong tenant'")]
    Reject(DecideArgs),
}

#[derive(Debug, Args)]
struct DecideArgs {
    /// The approval's id
    approval: String,
    /// The reason, in one line, for the requester and the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: ApprovalArgs, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Ls { all } => ls(all, session).await,
        Verb::Approve(args) => decide(args, true, session).await,
        Verb::Reject(args) => decide(args, false, session).await,
    }
}

async fn ls(include_ended: bool, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::ListApprovalsRequest { include_ended, read: None });
    let response = session.api()?.policies().list_approvals(request).await?.into_inner();
    let approvals = response.approvals.into_iter().map(Approval::from).collect();
    session.print(&Approvals { approvals })
}

async fn decide(args: DecideArgs, approve: bool, session: &Session) -> Result<(), Failure> {
    let would = format!("{} would be {}", args.approval, if approve { "approved" } else { "rejected" });
    let request = v1::DecideApprovalRequest {
        request_id: session.request_id(),
        approval: args.approval,
        approve,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.policies().decide_approval(session.ask(request)).await?;
    let decided = Approval::from(response.into_inner().approval.unwrap_or_default());
    args.trial.print(session, would, decided)
}

#[derive(Debug, Serialize)]
struct Approval {
    id: String,
    state: String,
    requester: String,
    action: String,
    target: String,
    fields: String,
    summary: String,
    request_reason: String,
    policy: String,
    create_time: String,
    expire_time: String,
    decider: String,
    reason: String,
}

impl From<v1::Approval> for Approval {
    fn from(approval: v1::Approval) -> Approval {
        Approval {
            state: plain(approval.state().as_str_name(), "STATE_"),
            id: approval.id,
            requester: approval.requester,
            action: approval.action,
            target: approval.target,
            fields: approval.fields,
            summary: approval.summary,
            request_reason: approval.request_reason,
            policy: approval.policy,
            create_time: time(approval.create_time),
            expire_time: time(approval.expire_time),
            decider: approval.decider,
            reason: approval.reason,
        }
    }
}

fn approval_table(approvals: &[Approval]) -> Page {
    let short = |id: &str| id.splitn(4, '/').nth(3).unwrap_or(id).to_owned();
    let row = |approval: &Approval| {
        vec![
            approval.id.clone(),
            approval.state.clone(),
            short(&approval.requester),
            approval.action.clone(),
            approval.target.clone(),
            match approval.request_reason.as_str() {
                "" => approval.summary.clone(),
                reason => format!("{}; reason: {reason}", approval.summary),
            },
            approval.fields.clone(),
            to_the_second(&approval.expire_time),
            approval.policy.clone(),
            short(&approval.decider),
            approval.reason.clone(),
        ]
    };
    let head = [
        col("APPROVAL"),
        col("STATE"),
        col("REQUESTER"),
        wide("ACTION"),
        wide("ON"),
        wrap("ASKS TO"),
        wrap("REQUEST"),
        wide("EXPIRES"),
        wide("POLICY"),
        wide("DECIDED BY"),
        wide("REASON"),
    ];
    table(head, approvals.iter().map(row))
}

impl Show for Approval {
    fn page(&self) -> Page {
        approval_table(std::slice::from_ref(self))
    }
}

#[derive(Debug, Serialize)]
struct Approvals {
    approvals: Vec<Approval>,
}

impl Show for Approvals {
    fn lines(&self) -> Vec<String> {
        lines(&self.approvals)
    }

    fn names(&self) -> Vec<String> {
        self.approvals.iter().map(|approval| approval.id.clone()).collect()
    }

    fn page(&self) -> Page {
        approval_table(&self.approvals).or("no approvals")
    }
}
