//! Compares a move's copy with its source at one WAL position, while the source keeps taking writes.
//!
//! Creating a temporary slot gives a snapshot of the source, with the snapshot's exact WAL position. Changes are
//! applied up to that position, and then a snapshot of the copy is taken too. The move continues to apply changes
//! while both snapshots are hashed.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::machine::frozen_text::NOT_CHECKED;
use reeve_proto::v1::{MoveComparison, MovePhase};
use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;

use super::monitor::Monitor;
use super::source::Source;
use super::stream::{Limit, NO_LIMIT, Stream};
use super::switch::Switch;
use super::{login, tables};
use crate::backup::contents::definitions::{self, Ignored};
use crate::backup::contents::relations::{self, Relation};
use crate::backup::differences::{self, Differences, key};
use crate::cdc::value;
use crate::error::Error;
use crate::identifiers::literal;
use crate::server::bugs;

/// The error code for a copy that differs from its source.
pub(super) const DIFFERS: &str = "COPY_DIFFERS";
/// The maximum size of a list in a report line. It leaves room for the rest of the line, because an operation stores
/// only the first 400 bytes of each line.
pub(super) const LIST_BYTES_MAX: usize = 300;

/// The maximum number of attempts to compare a table that keeps being truncated.
const ROUNDS_MAX: u32 = 5;
const DEFINITION_TRIES: u32 = 20;
const DEFINITION_PAUSE: Duration = Duration::from_millis(250);
const LOCK_NOT_AVAILABLE: &str = "55P03";
const WAIT_FOR_LOCKS: &str = "SET lock_timeout = '5s'";
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";

/// The same table on the source and on the target. A partitioned table includes its partitions.
struct Pair {
    source: Relation,
    target: Relation,
}

/// Returns what was verified, and when. Fails if anything differs, unless `accept` allows it.
pub(super) async fn run<S: Switch>(
    monitor: &mut Monitor<'_, '_, S>,
    stream: &mut Stream,
    target: &PgConnectOptions,
    accept: Accept,
) -> Result<MoveComparison, Error> {
    let (began, request) = (SystemTime::now(), monitor.permission.comparisons_requested);
    monitor.reporter.set_phase(MovePhase::Comparing);
    let (source, progress) = (monitor.source, monitor.reporter.progress.clone());
    let checking = monitor.reporter.switch.check_profile();
    monitor.while_applying(stream, NO_LIMIT, checking).await?;
    let mut sessions = [reader(source).await?, login::connect(target).await?];
    let mut differences = Differences::default();
    let listing = async {
        let is_import = source.server().is_none();
        let definitions = compare_definitions(&mut sessions, is_import, &mut differences).await?;
        Ok((definitions, pair(&mut sessions, &mut differences).await?))
    };
    let (definitions, mut pairs) = monitor.while_applying(stream, NO_LIMIT, listing).await?;

    let (listed, mut rows) = (pairs.len(), 0);
    progress.begin("comparing", listed as u64, "tables");
    for _ in 0..ROUNDS_MAX {
        if pairs.is_empty() {
            break;
        }
        open_snapshots(monitor, stream, &mut sessions).await?;
        let hashing = async {
            let helpers = rows::open_helpers(source, target, &mut sessions, pairs.len()).await?;
            rows::compare(&mut sessions, helpers, &mut pairs, &progress, &mut differences).await
        };
        rows += monitor.while_applying(stream, NO_LIMIT, hashing).await?;
    }
    let skipped =
        |pair: &Pair| format!("the rows of {}, which is truncated or locked too often", pair.source.label());
    differences.unchecked.extend(pairs.iter().map(skipped));

    let mut proof = Vec::new();
    match (differences.all(), differences.refused(accept)) {
        ([], _) => proof.push(format!(
            "at one WAL position, {definitions} definitions and {rows} rows in {} tables match the source",
            listed - pairs.len()
        )),
        (all, []) => proof.push(format!("accepted differences: {}", differences::list(all, LIST_BYTES_MAX))),
        (_, refused) => {
            let why = format!(
                "the copy differs from its source: {}. To switch anyway, start again with {}",
                differences::list(refused, 5 * LIST_BYTES_MAX),
                differences.flag()
            );
            return Err(Error::permanent(DIFFERS, why));
        }
    }
    proof.extend(not_checked(&differences.unchecked));
    Ok(MoveComparison { time: Some(began.into()), request, results: proof })
}

/// A comparison's lines for the report.
pub(super) fn proof(comparison: &MoveComparison) -> Vec<String> {
    let began = comparison.time.and_then(|time| jiff::Timestamp::from_second(time.seconds).ok());
    let began = began.map(|time| format!("the last comparison with the source began at {time}"));
    began.into_iter().chain(comparison.results.iter().cloned()).collect()
}

/// A report line that lists the unchecked items. Returns `None` if everything was checked.
pub(super) fn not_checked(all: &[String]) -> Option<String> {
    (!all.is_empty()).then(|| format!("{NOT_CHECKED}{}", differences::list(all, LIST_BYTES_MAX)))
}

/// A session on the source that formats values in the same way as the sessions on the target.
pub(super) async fn reader(source: &Source) -> Result<PgConnection, Error> {
    let mut session = source.reader().await?;
    let set = |(name, value): (&str, &str)| {
        format!("SELECT set_config({}, {}, false)", literal(name), literal(value))
    };
    execute(&mut session, value::SETTINGS.map(set).join("; ")).await?;
    Ok(session)
}

pub(super) async fn execute(session: &mut PgConnection, sql: impl Into<String>) -> Result<(), Error> {
    login::run(session, sql.into()).await
}

/// Compares the object definitions on both sides. Returns the number of definitions on the source.
async fn compare_definitions(
    [source, target]: &mut [PgConnection; 2],
    is_import: bool,
    differences: &mut Differences,
) -> Result<usize, Error> {
    let versions = [bugs::version(source).await?, bugs::version(target).await?];
    let from = definitions::major(&versions[0]).unwrap_or_default();
    let ignored = Ignored::by_move(from, is_import);
    if is_import {
        let what = "owners, privileges and the roles of policies, which an import replaces";
        differences.unchecked.push(what.to_owned());
    }
    let found = definitions::read_without(target, ignored, &[]).await?;
    // The query locks many tables, so use a short timeout and retry. A longer wait could cause a deadlock, in which
    // PostgreSQL might cancel the tenant's statement.
    execute(source, "SET lock_timeout = '100ms'").await?;
    let mut tries = 0;
    let expected = loop {
        tries += 1;
        match definitions::read_without(source, ignored, &[]).await {
            Ok(expected) => break expected,
            Err(error) if error.code() == LOCK_NOT_AVAILABLE && tries < DEFINITION_TRIES => {}
            Err(error) => return Err(error.of("cannot read the source's definitions")),
        }
        tokio::time::sleep(DEFINITION_PAUSE).await;
    };
    execute(source, WAIT_FOR_LOCKS).await?;
    definitions::compare(&expected, &found, [&versions[0], &versions[1]], differences);
    Ok(expected.len())
}

async fn pair(
    [source, target]: &mut [PgConnection; 2],
    differences: &mut Differences,
) -> Result<Vec<Pair>, Error> {
    let mut of_target = BTreeMap::new();
    for relation in published(target).await? {
        of_target.insert(key(&relation.name), relation);
    }
    let mut pairs = Vec::new();
    for source in published(source).await? {
        match of_target.remove(&key(&source.name)) {
            None => differences.add_rows(&source.label(), "is missing"),
            Some(target) if !source.columns.iter().all(|column| target.columns.contains(column)) => {
                differences.add_rows(&source.label(), "has different columns");
            }
            Some(mut target) => {
                if source.is_computed {
                    let what =
                        format!("the generated columns of {}, which the target computes", source.label());
                    differences.unchecked.push(what);
                }
                target.columns.clone_from(&source.columns);
                pairs.push(Pair { source, target });
            }
        }
    }
    Ok(pairs)
}

/// Lists the tables to compare: the published tables, except those in the schema `_reeve`. That schema holds the
/// migration ledger. The restore writes the copy's ledger itself, and no migration changes the ledger during a move.
async fn published(session: &mut PgConnection) -> Result<Vec<Relation>, Error> {
    let mut published = tables::list(session).await?.published;
    published.retain(|table| table.schema != "_reeve");
    let oids = BTreeSet::from_iter(tables::oids(&published));
    let mut relations = relations::list(session).await?;
    for relation in &mut relations {
        let leaves = relation.leaf_oids.drain(..).zip(relation.leaf_names.drain(..));
        let kept: (Vec<i64>, Vec<String>) = leaves.filter(|(oid, _)| oids.contains(oid)).unzip();
        (relation.leaf_oids, relation.leaf_names) = kept;
    }
    relations.retain(|relation| !relation.leaf_oids.is_empty());
    Ok(relations)
}

/// Opens a transaction in each session, such that both transactions see the same commits of the source.
async fn open_snapshots<S: Switch>(
    monitor: &mut Monitor<'_, '_, S>,
    stream: &mut Stream,
    [source, target]: &mut [PgConnection; 2],
) -> Result<(), Error> {
    // Use a random name, because the slot of a cancelled attempt may still exist.
    let name = format!("{}_{:08x}", monitor.source.name(), rand::random::<u32>());
    let mut connection = monitor.source.replication().await?;
    // The source's snapshot will be at the new slot's position, so the copy must not advance beyond that position.
    // The position is unknown until the slot exists, but it cannot be earlier than the current flush LSN. So while
    // the slot is being created, apply changes only up to the current flush LSN.
    let before = monitor.flushed().await?;
    monitor
        .reporter
        .wait_for("open write transactions on the source's server to end, so that a snapshot can be taken");
    let creating = connection.create_slot(&name, true);
    let (position, snapshot) = monitor.while_applying(stream, Limit::Before(before), creating).await?;
    execute(source, format!("{BEGIN}; SET TRANSACTION SNAPSHOT {}", literal(&snapshot))).await?;
    connection.execute(&format!("DROP_REPLICATION_SLOT \"{name}\"")).await?;
    monitor.reporter.wait_for("");
    monitor.catch_up(stream, Limit::Before(position)).await?;
    execute(target, format!("{BEGIN}; SELECT")).await
}
