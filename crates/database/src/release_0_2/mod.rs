//! The SQL that finds, converts or removes the objects that release 0.2 kept in `pg_catalog` of a tenant's database.

// Change streams.

/// The table of schema changes. A lagging stream can still find its rows in the WAL.
pub(crate) const OLD_SCHEMA_CHANGES: &str = "reeve_cdc_schema_changes";
pub(crate) const UNINSTALL_OLD_STREAMS: &str = include_str!("uninstall_streams.sql");
/// For each table, saves the key that release 0.2 announced to the sinks. Some of these keys are wrong, because that
/// release also accepted deferrable keys.
///
/// After the upgrade, `KEEP_OLD_KEYS` writes the saved keys into the recorded table descriptions. Wrong keys are kept
/// on purpose. The stream later sees that a recorded key is not the table's real key, and sends the correction to the
/// sinks as an ordinary key change.
pub(crate) const NOTE_OLD_KEYS: &str = "CREATE TEMPORARY TABLE announced ON COMMIT DROP AS \
    SELECT id, description -> 'key' AS key FROM pg_catalog.reeve_cdc_tables()";
pub(crate) const KEEP_OLD_KEYS: &str = "UPDATE _reeve_agent.cdc_tables t SET description = jsonb_set(description, '{key}', a.key) \
    FROM pg_temp.announced a WHERE a.id = t.id AND a.key <> description -> 'key'";

// The freeze for a move.

pub(crate) const HAS_OLD_FREEZE: &str = "SELECT to_regproc('pg_catalog.reeve_refuse_write') IS NOT NULL";
/// Carries the list of relations over from a freeze that release 0.2 installed.
///
/// Release 0.2 stored that list in a comment on a function. A relation that is missing from the list was created
/// during the freeze. This statement deletes such relations from `freeze_recorded`, so that they count as changes.
///
/// The recorded sequence values are kept. They still match the move's dump, because release 0.2 blocked sequence
/// changes.
pub(crate) const KEEP_OLD_FREEZE_LIST: &str = "DELETE FROM _reeve_agent.freeze_recorded WHERE sequence_value IS NULL \
    AND id <> ALL (coalesce(obj_description('pg_catalog.reeve_refuse_write'::regproc, 'pg_proc'), '{}')::oid[])";
pub(crate) const REMOVE_OLD_FREEZE: &str = include_str!("remove_freeze.sql");

// The block of a quota.

pub(crate) const CONVERT_OLD_QUOTA: &str = include_str!("convert_quota.sql");
pub(crate) const REMOVE_OLD_QUOTA: &str = "DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_growth() CASCADE";
