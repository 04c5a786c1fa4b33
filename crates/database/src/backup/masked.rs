//! Applies masking rules to a dump, for a masked copy or a masked export.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sqlx::PgConnection;
use tracing::warn;

use super::archive::{self, Entry};
use super::differences;
use crate::error::Error;
use crate::mask::check::{Checked, raise_sequence};
use crate::mask::schema::Schema;
use crate::mask::{Masker, Problems, TableMasker};

/// Limits the list in an error message, because an operation's record stores only 2,000 bytes of its error.
const PROBLEMS_BYTES_MAX: usize = 1_600;

/// How each block of a dump is masked.
pub struct Plan {
    /// The maskers, by block id. A block without a masker is skipped.
    tables: BTreeMap<i64, Arc<TableMasker>>,
    pub unchecked: BTreeSet<String>,
    rows: AtomicU64,
}

/// Whether a masked dump omits this entry. Large objects and planner statistics are omitted, because they hold values
/// that no rule masks. The agent's freeze and quota triggers are omitted too, as in every dump.
pub fn is_left_out(entry: &Entry) -> bool {
    let is_about_object = ["ACL", "COMMENT", "SECURITY LABEL"].contains(&entry.kind.as_str());
    entry.is_agent_trigger()
        || entry.kind.starts_with("BLOB")
        || entry.kind.contains("STATISTICS DATA")
        || (is_about_object && entry.name.starts_with("LARGE OBJECT"))
}

/// Describes the dump's tables. `session` must be connected to a database in which those tables exist.
pub async fn describe(session: &mut PgConnection, entries: &[Entry]) -> Result<Schema, Error> {
    let mut schema = Schema::read(session).await?;
    for entry in entries {
        if ["CONSTRAINT", "FK CONSTRAINT", "INDEX"].contains(&entry.kind.as_str()) {
            // Use only the entry's first statement. Any others are about clustering or replica identity.
            schema.add_key(entry.create.split(";\n").next().unwrap_or_default());
        }
    }
    Ok(schema)
}

/// Checks the rules against the schema, and asks PostgreSQL to validate the constants in the rules.
pub async fn check(
    masker: &mut Masker,
    schema: &Schema,
    session: &mut PgConnection,
) -> Result<Checked, Error> {
    let mut checked = masker.check(schema);
    masker.check_constants(schema, session, &mut checked).await?;
    Ok(checked)
}

impl Plan {
    /// Builds the plan. Fails unless every column of the dump has a suitable rule.
    ///
    /// If a column is masked by hashing and gets its values from a sequence, this function also raises the value in
    /// the dump's `setval` call for that sequence. New ids then cannot collide with masked ids.
    pub async fn new(
        mut masker: Masker,
        session: &mut PgConnection,
        entries: &mut [Entry],
    ) -> Result<Plan, Error> {
        let schema = describe(session, entries).await?;
        let checked = check(&mut masker, &schema, session).await?;
        checked.problems.into_result().map_err(refusal)?;
        let (mut tables, sequences) = (BTreeMap::new(), masker.hashed_sequences(&schema));
        for entry in entries {
            let name = format!("{}.{}", entry.schema, entry.name);
            if entry.kind == "TABLE DATA" {
                let target = archive::copy_target(&entry.copy);
                let (_, columns) =
                    target.ok_or_else(|| archive::unreadable("its rows are not in the format of COPY"))?;
                let table = masker.for_rows(&schema, &name, &columns).map_err(refusal)?;
                tables.extend((!table.is_left_empty()).then(|| (entry.id, Arc::new(table))));
            } else if entry.kind == "SEQUENCE SET"
                && let Some(raised) =
                    sequences.get(name.as_str()).and_then(|highest| raise_sequence(&entry.create, *highest))
            {
                entry.create = raised;
            }
        }
        Ok(Plan { tables, unchecked: checked.unchecked, rows: AtomicU64::new(0) })
    }

    pub(super) fn passes(&self, block: i64) -> bool {
        self.tables.contains_key(&block)
    }

    /// Masks complete rows of a block, on a separate thread.
    pub async fn mask(&self, block: i64, rows: Vec<u8>) -> Result<Vec<u8>, Error> {
        let Some(table) = self.tables.get(&block).cloned() else {
            return Ok(Vec::new());
        };
        let masked = tokio::task::spawn_blocking(move || table.mask_rows(rows)).await;
        let (rows, count) =
            masked.map_err(|_| Error::permanent("LOAD_FAILED", "masking was interrupted"))??;
        self.rows.fetch_add(count, Ordering::Relaxed);
        Ok(rows)
    }

    pub(super) fn subtract_rejected(&self, rows: u64) {
        self.rows.fetch_sub(rows, Ordering::Relaxed);
    }

    /// The number of rows that were masked and not rejected by a load.
    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }
}

fn refusal(problems: Problems) -> Error {
    let problems = differences::list(&problems.lines(), PROBLEMS_BYTES_MAX);
    warn!(problems, "masking rules do not fit");
    let why = format!(
        "the masking rules do not fit, and no row was copied: {problems}. `reeve mask check TENANT RULES` lists every problem"
    );
    Error::permanent("MASK_RULES", why)
}
