//! Keeps the privileges of a tenant's reader role up to date as migrations change the schema.

use super::STATE;

const GRANTS: &str = include_str!("reader_grants.sql");

/// SQL that updates the reader role's privileges, if the tenant has that role. It runs at the end of each migration's
/// transaction.
pub(crate) fn grant_statement() -> String {
    let grants = grants();
    format!(
        "DO $reeve$ DECLARE change text; BEGIN
            IF to_regrole(left(current_database(), 14) || '_read') IS NULL THEN RETURN; END IF;
            FOR change IN {grants} LOOP EXECUTE change; END LOOP;
        END $reeve$"
    )
}

pub(crate) fn grants() -> String {
    GRANTS.replace("$state", STATE)
}
