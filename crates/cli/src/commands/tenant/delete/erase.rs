//! `reeve tenant erase` and `reeve tenant erasure`: erases a deleted tenant, and prints the receipt.

use clap::Args;
use reeve_client::v1::{self, ErrorReason, erasure_entry};
use reeve_proto::review::{self, Accepted, Consequence, Kind, accepting};
use serde::Serialize;

use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::{Page, Show, col, pairs, table, time, to_the_second, wrap};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

const NOT_ERASED: &str = "the tenant was not erased";
/// The consequences that `--keep-copies` accepts.
const REMAINS: [Kind; 2] = [Kind::CopiesRemain, Kind::RowsRemain];

/// Destroy a deleted tenant's remaining databases, its backups and its key
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant erase cho-ray --dry-run\n  reeve tenant erase cho-ray --confirm cho-ray\n  reeve tenant erase cho-ray --with-copies --dry-run\n\nAn erasure cannot be undone, and is refused under a legal hold. If copies or other places keep the rows, it needs --with-copies or --keep-copies. The receipt lists each item as gone, as remaining until a given date, or as not checked."
)]
pub struct Erase {
    /// The deleted tenant's id or slug
    tenant: String,
    /// The tenant's slug, to confirm; prompted for on a terminal
    #[arg(long, value_name = "SLUG")]
    confirm: Option<String>,
    /// First delete and erase the tenant's unmasked copies
    ///
    /// This includes copies of copies. A copy that has gone live is kept, which needs --keep-copies too.
    #[arg(long, conflicts_with = "no_wait")]
    with_copies: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Print an up-to-date receipt for an erased tenant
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
    /// The copies that still have a database or backups.
    copies: Vec<TenantCopy>,
}

#[derive(Clone, Serialize)]
struct TenantCopy {
    tenant_id: String,
    slug: String,
    deleted: bool,
    masked: bool,
    gone_live: bool,
}

#[derive(Serialize)]
struct Entry {
    subject: String,
    state: &'static str,
    /// When the item was removed. If the item still exists, the time until which it is expected to remain.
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
        let copies = wire.copies.into_iter().map(|copy| TenantCopy {
            tenant_id: copy.tenant_id,
            slug: copy.slug,
            deleted: copy.deleted,
            masked: copy.masked,
            gone_live: copy.gone_live,
        });
        Receipt {
            copies: copies.collect(),
            tenant_id: wire.tenant_id,
            slug: wire.slug,
            requested_by: wire.actor,
            request_time: time(wire.request_time),
            operation_id: wire.operation_id,
            entries: entries.collect(),
        }
    }
}

impl Receipt {
    /// The name that the user must type to confirm the erasure.
    fn name(&self) -> &str {
        if self.slug.is_empty() { &self.tenant_id } else { &self.slug }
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
            ("operation", self.operation_id.clone()),
        ]);
        head.and(table([col("WHAT"), col("STATE"), wrap("DETAIL")], rows))
    }
}

pub(crate) async fn erase(args: Erase, session: &Session) -> Result<(), Failure> {
    let mut erasures = session.api()?.erasures();
    let refused = |status: tonic::Status| {
        let left = left_behind(review::of(status.metadata()), false);
        not_erased(status.into(), &left)
    };
    let mut accepted: Accepted = REMAINS.into_iter().filter(|kind| session.accepts(*kind)).collect();
    let mut request = v1::EraseTenantRequest {
        request_id: session.request_id(),
        tenant: args.tenant,
        confirm: args.confirm.clone().unwrap_or_default(),
        validate_only: true,
    };
    if args.trial.dry_run || args.confirm.is_none() || args.with_copies {
        let tried = erasures.erase_tenant(session.ask(request.clone())).await.map_err(refused)?;
        let left = left_behind(review::of(tried.metadata()), args.with_copies);
        let receipt = Receipt::from(tried.into_inner().erasure.unwrap_or_default());
        let mut copies = receipt.copies.clone();
        copies.retain(|copy| args.with_copies && !copy.masked && !copy.gone_live);
        for copy in &copies {
            check_copy(session, copy).await.map_err(|failure| {
                failure.doing(format!("nothing was erased, because copy {} cannot be erased", copy.slug))
            })?;
        }
        // Each dry run has assumed that the other copies stay.
        session.forget_consequences();
        let also = match copies.is_empty() {
            true => String::new(),
            false => format!(", with its copies {}", slugs(&copies)),
        };
        let name = receipt.name().to_owned();
        if args.trial.dry_run {
            session.check_consequences(&left, true)?;
            // The dry run stored no request and no operation.
            let receipt = Receipt { request_time: String::new(), operation_id: String::new(), ..receipt };
            return args.trial.print(session, format!("{name} would be erased{also}"), receipt);
        }
        let confirmation = Confirmation {
            expected: &name,
            stays: NOT_ERASED.to_owned(),
            warning: format!(
                "this destroys every backup of {name} ({}) and its key{also}",
                receipt.tenant_id
            ),
        };
        request.confirm = confirmed(args.confirm, &confirmation, args.trial)?;
        session.check_consequences(&left, false).map_err(|failure| not_erased(failure, &left))?;
        left.iter().for_each(|one| accepted.insert(one.kind));
        request.tenant = receipt.tenant_id;
        erase_copies(session, &copies).await?;
    }
    request.validate_only = false;
    let started = erasures.erase_tenant(accepting(session.ask(request), &accepted)).await;
    let operation = started.map_err(refused)?.into_inner().operation;
    if args.wait.no_wait {
        return wait::answer(session, operation, &args.wait, ExpectedOutcome::Done).await;
    }
    let id = wait::started(operation)?.id;
    session.print_note(&format!("{id}  (reeve op watch {id})"));
    let ended = wait::until_ended(session, &id).await?;
    print(session, ended.tenant_id.clone()).await?;
    wait::verdict(&ended, ExpectedOutcome::Done).map_err(|failure| {
        failure.fix("the data that was already erased stays erased; remove the cause, and run `reeve tenant erase` again")
    })
}

/// The consequences that an erasure still has once this command has erased the copies that it was asked to.
fn left_behind(review: v1::Review, with_copies: bool) -> Vec<Consequence> {
    let all = review.consequences.into_iter();
    let known = all.filter_map(|one| Some(Kind::from_name(&one.kind)?.because(one.description)));
    known.filter(|one| !with_copies || one.kind != Kind::CopiesRemain).collect()
}

fn not_erased(failure: Failure, left: &[Consequence]) -> Failure {
    let has_copies = left.iter().any(|one| one.kind == Kind::CopiesRemain);
    let failure = failure.doing(NOT_ERASED);
    match failure.reason {
        Some(ErrorReason::ConsequencesNotAccepted) if has_copies => failure.fix(
            "--with-copies erases the copies that have not gone live, and --keep-copies accepts whatever is left",
        ),
        _ => failure,
    }
}

/// A dry run of [`erase_copy`], so that a legal hold or a policy stops the command before anything is destroyed.
async fn check_copy(session: &Session, copy: &TenantCopy) -> Result<(), Failure> {
    if !copy.deleted {
        delete_copy(session, copy, true).await?;
    }
    match request_erasure(session, copy, None).await {
        // The copy is not deleted yet, so its erasure is refused with `WrongState`. The registry evaluates policies
        // before it checks the state, so this error means that the policies allow the erasure.
        Err(failure) if !copy.deleted && failure.reason == Some(ErrorReason::WrongState) => Ok(()),
        tried => tried.map(drop),
    }
}

/// Deletes and erases the copies, with separate calls, so that policies and the audit log apply to each copy.
///
/// The caller must erase the original tenant last, because a policy may require a single-use approval for each
/// erasure. If the original came first, the command could use up that approval and then stop because a copy is not
/// approved yet.
async fn erase_copies(session: &Session, copies: &[TenantCopy]) -> Result<(), Failure> {
    let mut waiting: Option<Failure> = None;
    for copy in copies {
        let erased = erase_copy(session, copy).await;
        match erased
            .map_err(|failure| failure.doing(format!("copy {} and the tenant were not erased", copy.slug)))
        {
            Ok(()) => session.print_note(&format!("copy {} was erased", copy.slug)),
            // Continue, so that one run requests all approvals.
            Err(failure) if failure.reason == Some(ErrorReason::ApprovalRequired) => {
                if let Some(earlier) = waiting.replace(failure) {
                    session.print_warning(&format!("{}: {}", earlier.what, earlier.why));
                }
            }
            Err(failure) => return Err(failure),
        }
    }
    waiting.map_or(Ok(()), Err)
}

async fn erase_copy(session: &Session, copy: &TenantCopy) -> Result<(), Failure> {
    if !copy.deleted {
        finish(session, delete_copy(session, copy, false).await?).await?;
        session.print_note(&format!(
            "copy {} was deleted; until it is erased, `reeve tenant undelete` brings it back",
            copy.slug
        ));
    }
    // The erasure must be confirmed with the copy's name, so get that name from a dry run. The name is normally the
    // slug. If the deleted copy has no backups, the registry no longer stores the slug, and the name is the id.
    let tried = request_erasure(session, copy, None).await?;
    let receipt = Receipt::from(tried.erasure.unwrap_or_default());
    finish(session, request_erasure(session, copy, Some(receipt.name())).await?.operation).await
}

async fn delete_copy(
    session: &Session,
    copy: &TenantCopy,
    validate_only: bool,
) -> Result<Option<v1::Operation>, Failure> {
    let request = v1::DeleteTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: copy.tenant_id.clone(),
        confirm: copy.slug.clone(),
        // Take the final backup, so that the copy can be undeleted if its erasure is rejected. Skip only the test
        // restore of that backup.
        skip_drill: true,
        validate_only,
        ..Default::default()
    };
    // A copy whose regions have no store gets no final backup, which the erasure would destroy anyway. Nor
    // should its streams send any more rows.
    let request = accepting(session.ask(request), &Accepted::from_iter([Kind::NoBackup, Kind::DataLoss]));
    let response = session.api()?.tenants().delete_tenant(request).await?;
    Ok(response.into_inner().operation)
}

/// Requests the copy's erasure. Without `confirm`, this is a dry run.
async fn request_erasure(
    session: &Session,
    copy: &TenantCopy,
    confirm: Option<&str>,
) -> Result<v1::EraseTenantResponse, Failure> {
    let request = v1::EraseTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: copy.tenant_id.clone(),
        confirm: confirm.unwrap_or_default().to_owned(),
        validate_only: confirm.is_none(),
    };
    // What a copy leaves behind is checked with the original, which is erased last.
    let request = accepting(session.ask(request), &Accepted::from_iter(REMAINS));
    Ok(session.api()?.erasures().erase_tenant(request).await?.into_inner())
}

async fn finish(session: &Session, operation: Option<v1::Operation>) -> Result<(), Failure> {
    let ended = wait::quietly(session, &wait::started(operation)?.id).await?;
    wait::verdict(&ended, ExpectedOutcome::Done)
}

fn slugs(copies: &[TenantCopy]) -> String {
    copies.iter().map(|copy| copy.slug.as_str()).collect::<Vec<_>>().join(", ")
}

pub(crate) async fn erasure(args: Erasure, session: &Session) -> Result<(), Failure> {
    print(session, args.tenant).await
}

async fn print(session: &Session, tenant: String) -> Result<(), Failure> {
    let request = session.ask(v1::GetErasureRequest { tenant });
    let response = session.api()?.erasures().get_erasure(request).await?;
    let receipt = Receipt::from(response.into_inner().erasure.unwrap_or_default());
    session.print(&receipt)
}
