//! `reeve tenant erase` and `reeve tenant erasure`: erases a deleted tenant, and prints the receipt.

use clap::Args;
use reeve_client::v1::{self, erasure_entry};
use serde::Serialize;

use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::{Page, Show, col, pairs, table, time, to_the_second, wrap};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

const NOT_ERASED: &str = "the tenant was not erased";

/// Destroy what is left of a deleted tenant: its kept databases, backups and key
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant erase cho-ray --dry-run\n  reeve tenant erase cho-ray --confirm cho-ray\n\nIt cannot be undone, and is refused under a legal hold. The receipt says what is gone, what remains until when, and what was not checked."
)]
pub struct Erase {
    /// The deleted tenant's id or slug
    tenant: String,
    /// The tenant's slug, to confirm; prompted for on a terminal
    #[arg(long, value_name = "SLUG")]
    confirm: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Print the receipt of an erased tenant, as of now
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant erasure cho-ray\n  reeve tenant erasure cho-ray -o json > receipt.json"
)]
pub struct Erasure {
    /// The erased tenant's id or slug
    tenant: String,
}

#[derive(Serialize)]
struct Receipt {
    tenant_id: String,
    slug: String,
    requested_by: String,
    request_time: String,
    operation_id: String,
    entries: Vec<Entry>,
}

#[derive(Serialize)]
struct Entry {
    subject: String,
    state: &'static str,
    /// Since when it is gone, or until when it is expected to remain.
    time: String,
    detail: String,
}

impl From<v1::Erasure> for Receipt {
    fn from(wire: v1::Erasure) -> Receipt {
        let entries = wire.entries.into_iter().map(|entry| Entry {
            state: match entry.state() {
                erasure_entry::State::Gone => "gone",
                erasure_entry::State::Remains => "remains",
                erasure_entry::State::NotChecked | erasure_entry::State::Unspecified => "not checked",
            },
            subject: entry.subject,
            time: time(entry.time),
            detail: entry.detail,
        });
        Receipt {
            tenant_id: wire.tenant_id,
            slug: wire.slug,
            requested_by: wire.actor,
            request_time: time(wire.request_time),
            operation_id: wire.operation_id,
            entries: entries.collect(),
        }
    }
}

impl Show for Receipt {
    fn page(&self) -> Page {
        let rows = self.entries.iter().map(|entry| {
            let state = match (entry.state, entry.time.get(..10)) {
                ("remains", Some(date)) => format!("remains until {date}"),
                (state, _) => state.to_owned(),
            };
            vec![entry.subject.clone(), state, entry.detail.clone()]
        });
        let head = pairs([
            ("tenant", self.slug.clone()),
            ("id", self.tenant_id.clone()),
            ("requested by", self.requested_by.clone()),
            ("requested at", to_the_second(&self.request_time)),
        ]);
        head.and(table([col("WHAT"), col("STATE"), wrap("DETAIL")], rows))
    }
}

pub(super) async fn erase(args: Erase, session: &Session) -> Result<(), Failure> {
    let mut erasures = session.api()?.erasures();
    let refused = |status: tonic::Status| Failure::from(status).doing(NOT_ERASED);
    let mut request = v1::EraseTenantRequest {
        request_id: session.request_id(),
        tenant: args.tenant,
        confirm: args.confirm.clone().unwrap_or_default(),
        validate_only: true,
    };
    if args.trial.dry_run || args.confirm.is_none() {
        let tried = erasures.erase_tenant(session.ask(request.clone())).await;
        let receipt = Receipt::from(tried.map_err(refused)?.into_inner().erasure.unwrap_or_default());
        let name = if receipt.slug.is_empty() {
            &receipt.tenant_id
        } else {
            &receipt.slug
        }
        .clone();
        if args.trial.dry_run {
            return args
                .trial
                .print(session, format!("{name} would be erased"), receipt);
        }
        let confirmation = Confirmation {
            expected: &name,
            stays: NOT_ERASED.to_owned(),
            warning: format!(
                "this destroys every backup of {name} ({}) and its key",
                receipt.tenant_id
            ),
        };
        request.confirm = confirmed(None, &confirmation, args.trial)?;
        request.tenant = receipt.tenant_id;
    }
    request.validate_only = false;
    let started = erasures.erase_tenant(session.ask(request)).await;
    let operation = started.map_err(refused)?.into_inner().operation;
    if args.wait.no_wait {
        return wait::answer(session, operation, &args.wait, ExpectedOutcome::Done).await;
    }
    let id = wait::started(operation)?.id;
    session.say(&format!("{id}  (reeve op watch {id})"));
    let ended = wait::until_ended(session, &id).await?;
    print(session, ended.tenant_id.clone()).await?;
    wait::verdict(&ended, ExpectedOutcome::Done).map_err(|failure| {
        failure.fix("what was erased stays erased; remove the cause, and run `reeve tenant erase` again")
    })
}

pub(super) async fn erasure(args: Erasure, session: &Session) -> Result<(), Failure> {
    print(session, args.tenant).await
}

async fn print(session: &Session, tenant: String) -> Result<(), Failure> {
    let request = session.ask(v1::GetErasureRequest { tenant });
    let response = session.api()?.erasures().get_erasure(request).await?;
    session.print(&Receipt::from(response.into_inner().erasure.unwrap_or_default()))
}
