//! Keeps the audit records in each audit store's copy up to date. This code runs on the leader.
//!
//! A new segment or checkpoint is written to the copy right after the original, so a working copy has everything that
//! was acknowledged. A copy that fails does not hold up the original. A loop compares the two stores and fills the
//! gaps: after such a failure, for a new copy, on a new leader, and once a day.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_domain::State;
use reeve_domain::audit::store::copy::{self, Coverage, Report};
use reeve_domain::audit::store::{AuditStoreCommand, UsedStore, layout};
use reeve_domain::backup::Store;
use reeve_domain::values::Name;
use reeve_storage::store::StoreError;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::store::{self, AuditStore};
use super::{memory, propose};
use crate::NodeContext;
use crate::node::loops;

const EVERY: Duration = Duration::from_secs(1);
const COMPARE_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// After a comparison, the next one waits this many times as long as it took, within the two limits.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a write to the original waits for the copy to be opened, or to take a segment.
const WAIT: Duration = Duration::from_secs(5);
/// Replaces `WAIT` for a checkpoint, which can have an object for each tenant.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(60);

/// What the leader knows about one copy, in one Raft term.
#[derive(Default)]
pub(super) struct CopyState {
    /// Why a new object was not copied. While this is set, new objects are left to the next comparison.
    error: Option<String>,
    /// When a comparison last found the copy complete. `None` if the next comparison is due.
    compared: Option<Instant>,
    paused_until: Option<Instant>,
}

/// The copies, by name and by when they were added.
pub(super) type Copies = BTreeMap<(Name, u64), CopyState>;

/// What was just written to an audit store.
pub(crate) enum Written {
    /// The names of a segment's parts, and then of its entry.
    Segment(Vec<Vec<String>>),
    Checkpoint(u64),
}

/// Writes new objects to the copy of `original`, if it has one.
pub(crate) async fn follow(node: &NodeContext, original: &AuditStore, written: Written) {
    let Some(copy) = original.copy.as_ref().filter(|copy| edit(node, copy, |known| known.error.is_none()))
    else {
        return;
    };
    let limit = if matches!(written, Written::Checkpoint(_)) { CHECKPOINT_WAIT } else { WAIT };
    let copying = async {
        let to = open(node, copy).await?;
        let copier = original.copier(&to);
        let batches = match written {
            Written::Segment(batches) => batches,
            Written::Checkpoint(number) => copier.of_checkpoint(number).await.map_err(failed)?,
        };
        copier.copy(batches).await.map_err(failed)
    };
    if let Err(error) = timeout(limit, copying).await.unwrap_or_else(|_| Err(no_answer(copy))) {
        edit(node, copy, |known| (known.error, known.compared) = (Some(error), None));
    }
}

/// Makes a comparison due. Call this after a failed write to `original`, because objects may have reached it anyway.
pub(crate) fn compare_soon(node: &NodeContext, original: &AuditStore) {
    if let Some(copy) = &original.copy {
        edit(node, copy, |known| known.compared = None);
    }
}

/// Opens the copies that get audit records, and leaves out any that cannot be opened.
pub(crate) async fn all(node: &NodeContext, state: &State) -> Vec<AuditStore> {
    let mut opened = Vec::new();
    for (_, copy) in copy::pairs(state) {
        opened.extend(open(node, copy).await);
    }
    opened
}

/// Compares each audit store with its copy when that is due. `reading` keeps records from expiring meanwhile.
pub(crate) async fn run(node: NodeContext, reading: Arc<Mutex<()>>) {
    loop {
        sleep(EVERY).await;
        loops::begin_round();
        let published = node.consensus.published();
        let pairs = copy::pairs(&published.state).filter(|_| node.consensus.is_leader());
        let pairs: Vec<(Store, Store)> =
            pairs.map(|(original, copy)| (original.clone(), copy.clone())).collect();
        drop(published);
        for (original, copy) in pairs {
            if let Err(error) = round(&node, &original, &copy, &reading).await {
                warn!(store = %copy.name, error, "the progress of copying audit records was not recorded");
            }
        }
    }
}

async fn round(
    node: &NodeContext,
    original: &Store,
    copy: &Store,
    reading: &Mutex<()>,
) -> Result<(), String> {
    if let Some(error) = edit(node, copy, |known| known.error.clone()) {
        report(node, copy, behind(node, copy), Some(error)).await?;
    }
    if !edit(node, copy, |known| known.is_due()) {
        return Ok(());
    }
    let _held = reading.lock().await;
    let (began, term) = (Instant::now(), node.consensus.term());
    let compared = compare(node, original, copy).await;
    if node.consensus.term() != term {
        return Ok(());
    }
    let pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
    let is_complete = edit(node, copy, |known| {
        (known.compared, known.paused_until) = (None, Some(Instant::now() + pause));
        known.error.is_none()
    });
    match compared {
        Ok(()) if is_complete => {
            report(node, copy, Coverage::Complete, None).await?;
            edit(node, copy, |known| known.compared = known.error.is_none().then(Instant::now));
            Ok(())
        }
        Ok(()) => Ok(()),
        Err(error) => {
            warn!(store = %copy.name, error, retry_in = ?pause, "cannot copy audit records");
            // A comparison that cannot read a store finds nothing missing. If the original is lost, a complete copy
            // must still count as complete.
            report(node, copy, coverage(node, copy), Some(error)).await
        }
    }
}

async fn compare(node: &NodeContext, original: &Store, copy: &Store) -> Result<(), String> {
    let used = UsedStore::of(original);
    let from = open_with(node, original, move |node, state| store::open_used(node, state, &used)).await?;
    let to = open(node, copy).await?;
    let copier = from.copier(&to);
    copier.copy(vec![vec![layout::MARKER.to_owned()]]).await.map_err(failed)?;
    // From here on, new objects are copied as they are written. The listing finds all earlier objects.
    edit(node, copy, |known| known.error = None);
    let missing = copier.missing().await.map_err(failed)?;
    let count: usize = missing.iter().map(Vec::len).sum();
    if count > 0 {
        let error = copy::progress(&node.consensus.published().state, &copy.name).error;
        report(node, copy, Coverage::Partial, error).await?;
        copier.copy(missing).await.map_err(failed)?;
        info!(store = %copy.name, objects = count, "copied audit records");
    }
    Ok(())
}

impl CopyState {
    fn is_due(&self) -> bool {
        let is_wanted = self.compared.is_none_or(|at| at.elapsed() >= COMPARE_EVERY);
        is_wanted && self.paused_until.is_none_or(|until| until <= Instant::now())
    }
}

fn edit<T>(node: &NodeContext, copy: &Store, edit: impl FnOnce(&mut CopyState) -> T) -> T {
    edit(memory(node).copies.entry((copy.name.clone(), copy.added.0)).or_default())
}

fn coverage(node: &NodeContext, copy: &Store) -> Coverage {
    copy::progress(&node.consensus.published().state, &copy.name).coverage
}

/// The coverage of a copy that has missed an object.
fn behind(node: &NodeContext, copy: &Store) -> Coverage {
    coverage(node, copy).min(Coverage::Partial)
}

async fn report(
    node: &NodeContext,
    copy: &Store,
    coverage: Coverage,
    error: Option<String>,
) -> Result<(), String> {
    let report = Report { store: copy.name.clone(), coverage, error };
    if !report.is_news(&node.consensus.published().state) {
        return Ok(());
    }
    propose(node, AuditStoreCommand::Copied(report)).await
}

async fn open(node: &NodeContext, copy: &Store) -> Result<AuditStore, String> {
    let own = copy.clone();
    open_with(node, copy, move |node, state| store::open_copy(node, state, &own)).await
}

/// Opens a store on a blocking thread, because a folder's file system may hang.
async fn open_with(
    node: &NodeContext,
    store: &Store,
    open: impl FnOnce(&NodeContext, &State) -> Result<AuditStore, String> + Send + 'static,
) -> Result<AuditStore, String> {
    let node = node.clone();
    let opening = tokio::task::spawn_blocking(move || open(&node, &node.consensus.published().state));
    let opened = timeout(WAIT, opening).await.ok().and_then(loops::joined);
    opened.unwrap_or_else(|| Err(no_answer(store)))
}

fn no_answer(store: &Store) -> String {
    format!("store {} does not answer", store.name)
}

fn failed(error: StoreError) -> String {
    error.to_string()
}
