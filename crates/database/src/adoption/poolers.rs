//! Finds the logins with which a pooler looks up passwords in an adopted database, such as PgBouncer's `auth_user`.
//!
//! The tenant's own logins need that lookup too, so such a login is no old login, and sealing spares it.

use std::collections::BTreeSet;

use sqlx::{AssertSqlSafe, PgConnection};

use super::record::Record;
use super::review::some;
use crate::admission;
use crate::error::Error;
use crate::server::Server;
use crate::server::adopted::with_this_tenant;

const LOOKUPS: &str = include_str!("lookups.sql");
const POOLERS: &str = include_str!("poolers.sql");

pub(super) struct Poolers {
    pub spared: BTreeSet<String>,
    /// Those that can also use a table, so that sealing could neither spare nor refuse them.
    with_tables: BTreeSet<String>,
}

/// Replaces `{lookups}` with a query for the functions that look up passwords. Its columns are `oid`, `pronamespace`,
/// and `is_open`: whether every role may call the function.
pub(crate) fn with_lookups(sql: &str) -> String {
    sql.replace("{lookups}", LOOKUPS)
}

impl Poolers {
    pub async fn find(session: &mut PgConnection) -> Result<Poolers, Error> {
        let rows: Vec<(String, bool)> =
            sqlx::query_as(AssertSqlSafe(with_this_tenant(&with_lookups(POOLERS))))
                .fetch_all(session)
                .await?;
        let names = |wanted: bool| -> BTreeSet<String> {
            rows.iter()
                .filter(|(_, uses_tables)| *uses_tables == wanted)
                .map(|(name, _)| name.clone())
                .collect()
        };
        Ok(Poolers { spared: names(false), with_tables: names(true) })
    }

    /// Puts the poolers' logins into the record, and lets each connect through a membership of its own.
    pub async fn record(&self, server: &Server, record: &mut Record) -> Result<(), Error> {
        if record.poolers == self.spared {
            return Ok(());
        }
        record.poolers.clone_from(&self.spared);
        let former = record.renaming.former();
        record.renaming.members.entry(former).or_default().extend(self.spared.iter().cloned());
        record.follow_renames(server).await?;
        let mut statements = vec![admission::lock(&record.renaming.tenant), record.statement()?];
        statements.extend(record.memberships(server, |role| self.spared.contains(role)));
        server.in_one_transaction("postgres", &statements).await
    }

    /// What keeps the tenant from being sealed.
    pub fn obstacle(&self) -> Option<String> {
        (!self.with_tables.is_empty()).then(|| {
            format!(
                "{} looks up passwords as a pooler does, and can also use tables, so sealing would lock out that \
                 pooler's clients; revoke one of the two",
                some(self.with_tables.iter().cloned())
            )
        })
    }
}
