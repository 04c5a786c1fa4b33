//! The only three direct edits that Reeve makes to PostgreSQL's catalogs. They need a superuser.
//!
//! Two of the edits let a restore fill generated columns and materialized views with the backed-up values, instead of
//! recomputing them. These edits last only while the restore loads rows into a new database that is not in use yet.
//! Decision 0032 has the reasons. The third edit reverts a catalog change that release 0.2 made.

use reeve_database::backup::restore::computed::CatalogEdits;

/// The edits for a restore on a server that the agent runs itself.
pub const FOR_RESTORE: CatalogEdits =
    CatalogEdits { make_ordinary: MAKE_ORDINARY, make_generated: MAKE_GENERATED, set_query };

/// Restores the built-in `nextval` and `setval`. Release 0.2 replaced these functions when it froze a database for a
/// move. The statement has no effect in a database that still has the built-in functions.
pub const RESTORE_SEQUENCE_FUNCTIONS: &str = "UPDATE pg_proc \
    SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'internal'), \
        prosrc = (ARRAY['nextval_oid', 'setval_oid', 'setval3_oid'])[pronargs] \
    WHERE pronamespace = 'pg_catalog'::regnamespace AND starts_with(prosrc, 'SELECT pg_catalog.reeve_refuse_sequence')";

/// Makes generated columns writable. It clears `atthasdef` too, so that the expression is not used as a default.
const MAKE_ORDINARY: &str = "UPDATE pg_attribute SET attgenerated = '', atthasdef = false WHERE attgenerated = 's' \
    AND coalesce(pg_partition_root(attrelid)::oid, attrelid)::bigint = ANY ($1) RETURNING xmin::text";
/// Undoes `MAKE_ORDINARY` in the catalog rows that have not changed since it ran. `$1` is the id of the transaction
/// that ran `MAKE_ORDINARY`.
const MAKE_GENERATED: &str =
    "UPDATE pg_attribute SET attgenerated = 's', atthasdef = true WHERE xmin::text = $1";

/// Returns SQL that replaces a view's query. The update of `pg_class` makes every session drop its cached copy of the
/// query.
fn set_query(view: i64, action: &str) -> String {
    format!(
        "UPDATE pg_rewrite SET ev_action = ({action}) WHERE ev_class = {view}; \
         UPDATE pg_class SET relhasrules = true WHERE oid = {view}"
    )
}
