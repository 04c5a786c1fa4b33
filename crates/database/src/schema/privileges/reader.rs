//! Keeps the privileges of a tenant's reader role up to date as migrations change the schema.

use super::{SHARED_ROLES, STATE};
use crate::server::adopted::{THIS_TENANT, with_this_tenant};

const GRANTS: &str = include_str!("reader_grants.sql");

/// SQL that updates the reader role's privileges, if the tenant has that role. It runs at the end of each migration's
/// transaction.
pub(crate) fn grant_statement() -> String {
    let grants = grants();
    format!(
        "DO $reeve$ DECLARE change text; BEGIN
            IF to_regrole({THIS_TENANT} || '_read') IS NULL THEN RETURN; END IF;
            FOR change IN {grants} LOOP EXECUTE change; END LOOP;
        END $reeve$"
    )
}

pub(crate) fn grants() -> String {
    with_this_tenant(&GRANTS.replace("$shared_roles", SHARED_ROLES)).replace("$state", STATE)
}
