//! `reeve op`: lists, follows, cancels and retries operations, and sets their concurrency limits.

use clap::{Args, Subcommand, ValueEnum};
use reeve_client::v1::{self, operation};
use reeve_proto::paging;

use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::output::format::OutputFormat;
use crate::output::operation::{FinishedOperation, Limits, Operation, Operations};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

#[derive(Debug, Args)]
pub struct Op {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List operations, newest first
    #[command(after_help = "Examples:\n  reeve op ls\n  reeve op ls --tenant cho-ray --state undone")]
    Ls(ListArgs),
    /// Show one operation, its steps, and what each step checked and changed
    #[command(
        after_help = "Examples:\n  reeve op get op_0123456789abcdef\n  reeve op get op_0123456789abcdef -o json"
    )]
    Get(OperationArg),
    /// Show an operation's progress until the operation ends
    #[command(
        after_help = "Examples:\n  reeve op watch op_0123456789abcdef\n  reeve op watch op_0123456789abcdef -q -o jsonl"
    )]
    Watch(OperationArg),
    /// Wait until an operation finishes; the exit code gives the result
    #[command(
        after_help = "Examples:\n  reeve op wait op_0123456789abcdef --timeout 2m\n\nExit codes: 0 done, 7 still running, 8 failed and undone, 9 stuck."
    )]
    Wait(OperationArg),
    /// Cancel an operation, and undo the changes that it has made so far
    #[command(after_help = "Examples:\n  reeve op cancel op_0123456789abcdef --reason 'wrong region'")]
    Cancel(ChangeArgs),
    /// Retry a stuck operation from its current step
    #[command(after_help = "Examples:\n  reeve op retry op_0123456789abcdef --reason 'disk space freed'")]
    Retry(ChangeArgs),
    /// Show or set how many operations may run at once; the others are queued
    #[command(
        after_help = "Examples:\n  reeve op limits\n  reeve op limits --per-server 4\n  reeve op limits --per-server 16 --per-region 128\n\nLowering a limit does not stop running operations. An operation does not count toward the limits while it waits for an operator or for clients."
    )]
    Limits(LimitsArgs),
}

#[derive(Debug, Args)]
struct LimitsArgs {
    /// How many operations may run at once on one server, 1 to 64
    #[arg(long, value_name = "N")]
    per_server: Option<u32>,
    /// How many operations may run at once in one region, 1 to 1000
    #[arg(long, value_name = "N")]
    per_region: Option<u32>,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Debug, Args)]
struct OperationArg {
    /// The operation's id
    operation: String,
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Only the operations of this tenant (id or slug)
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Only the operations in this state
    #[arg(long, value_enum)]
    state: Option<State>,
    /// Maximum number to list
    #[arg(long, default_value_t = 50, value_name = "N")]
    limit: usize,
}

#[derive(Debug, Args)]
struct ChangeArgs {
    /// The operation's id
    operation: String,
    /// The reason, for the audit log
    #[arg(long, default_value = "", value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum State {
    Running,
    Undoing,
    Done,
    Undone,
    Stuck,
    Queued,
}

impl From<State> for operation::State {
    fn from(state: State) -> operation::State {
        match state {
            State::Running => operation::State::Running,
            State::Undoing => operation::State::Undoing,
            State::Done => operation::State::Done,
            State::Undone => operation::State::Undone,
            State::Stuck => operation::State::Stuck,
            State::Queued => operation::State::Queued,
        }
    }
}

pub async fn run(op: Op, session: &Session) -> Result<(), Failure> {
    match op.verb {
        Verb::Ls(args) => ls(args, session).await,
        Verb::Get(named) => {
            let operation = get(session, &named.operation).await?;
            session.print(&Operation::from(operation))
        }
        Verb::Watch(named) if session.form() == OutputFormat::Jsonl => {
            let ended = wait::lines_until_ended(session, &named.operation).await?;
            wait::verdict(&ended, ExpectedOutcome::Done)
        }
        Verb::Watch(named) | Verb::Wait(named) => {
            let ended = wait::until_ended(session, &named.operation).await?;
            session.print(&FinishedOperation(ended.clone().into()))?;
            wait::verdict(&ended, ExpectedOutcome::Done)
        }
        Verb::Cancel(args) => cancel(args, session).await,
        Verb::Retry(args) => retry(args, session).await,
        Verb::Limits(args) => limits(args, session).await,
    }
}

async fn ls(args: ListArgs, session: &Session) -> Result<(), Failure> {
    let state = args.state.map_or(operation::State::Unspecified, Into::into);
    let tenant = args.tenant.unwrap_or_default();
    let (operations, freshness) = list(session, &tenant, state, args.limit).await?;
    let operations = operations.into_iter().map(Operation::from).collect();
    session.print(&Operations { operations, freshness })
}

/// Fetches operations, newest first, across pages.
pub async fn list(
    session: &Session,
    tenant: &str,
    state: operation::State,
    limit: usize,
) -> Result<(Vec<v1::Operation>, Freshness), Failure> {
    let api = session.api()?;
    let mut listed = paging::at_least(limit, |page_token, missing| async move {
        let request = v1::ListOperationsRequest {
            page_size: missing.clamp(1, 1000) as u32,
            page_token,
            tenant: tenant.to_owned(),
            state: state.into(),
            ..Default::default()
        };
        api.operations().list_operations(session.ask(request)).await
    })
    .await?;
    listed.operations.truncate(limit);
    Ok((listed.operations, Freshness::of(listed.freshness)))
}

/// Fetches one operation.
pub async fn get(session: &Session, id: &str) -> Result<v1::Operation, Failure> {
    let request = v1::GetOperationRequest { operation: id.to_owned(), ..Default::default() };
    let answer = session.api()?.operations().get_operation(session.ask(request)).await?;
    let operation = answer.into_inner().operation;
    operation.ok_or_else(|| Failure::error(format!("{id} was not shown"), "the registry's answer is empty"))
}

async fn cancel(args: ChangeArgs, session: &Session) -> Result<(), Failure> {
    let would = format!("the changes made by {} would be undone", args.operation);
    let request = v1::CancelOperationRequest {
        request_id: session.request_id(),
        operation: args.operation,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.operations().cancel_operation(session.ask(request)).await?;
    let operation = answer.into_inner().operation;
    change(session, would, operation, &args.trial, &args.wait, ExpectedOutcome::Undone).await
}

async fn retry(args: ChangeArgs, session: &Session) -> Result<(), Failure> {
    let would = format!("{} would be retried", args.operation);
    let request = v1::RetryOperationRequest {
        request_id: session.request_id(),
        operation: args.operation,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.operations().retry_operation(session.ask(request)).await?.into_inner();
    // If the operation got stuck while it was being undone, the retry continues the undo. The expected outcome is
    // then `Undone`.
    let turned_back = answer.operation.as_ref().is_some_and(|o| o.state() == operation::State::Undoing);
    let goal = if turned_back { ExpectedOutcome::Undone } else { ExpectedOutcome::Done };
    change(session, would, answer.operation, &args.trial, &args.wait, goal).await
}

/// Waits for an operation that was just cancelled or retried. In a dry run, only prints the operation.
async fn change(
    session: &Session,
    would: String,
    operation: Option<v1::Operation>,
    trial: &DryRunArgs,
    wait: &WaitArgs,
    goal: ExpectedOutcome,
) -> Result<(), Failure> {
    match operation {
        Some(operation) if trial.dry_run => trial.print(session, would, Operation::from(operation)),
        operation => wait::answer(session, operation, wait, goal).await,
    }
}

async fn limits(args: LimitsArgs, session: &Session) -> Result<(), Failure> {
    let request = v1::GetOperationLimitsRequest::default();
    let answer = session.api()?.operations().get_operation_limits(session.ask(request)).await?.into_inner();
    let are = answer.limits.unwrap_or_default();
    let wanted = v1::OperationLimits {
        per_server: args.per_server.unwrap_or(are.per_server),
        per_region: args.per_region.unwrap_or(are.per_region),
    };
    let is_change = args.per_server.is_some() || args.per_region.is_some();
    let limits = match is_change {
        false => are,
        true => {
            let request = v1::SetOperationLimitsRequest {
                request_id: session.request_id(),
                limits: Some(wanted),
                instead_of: Some(are),
                validate_only: args.trial.dry_run,
            };
            let answer = session.api()?.operations().set_operation_limits(session.ask(request)).await;
            let answer = answer
                .map_err(|status| Failure::from(status).doing("the limits were not changed".to_owned()))?;
            answer.into_inner().limits.unwrap_or_default()
        }
    };
    let shown = Limits {
        per_server: limits.per_server,
        per_region: limits.per_region,
        queued: answer.queued,
        freshness: Freshness::of(answer.freshness),
    };
    match is_change {
        true => args.trial.print(session, "the limits would be changed".to_owned(), shown),
        false => session.print(&shown),
    }
}
