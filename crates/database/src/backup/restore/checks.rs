//! Drops `CHECK` constraints before the rows are loaded, and adds them again afterwards.
//!
//! A dump creates these constraints together with their tables, before the rows. That can make a restore fail: a
//! constraint may read a table that is loaded later, or may no longer hold for old rows.

use std::sync::atomic::{AtomicBool, Ordering};

use sqlx::PgConnection;

use super::search_path::{SET_CATALOG_ONLY, SearchPath};
use super::session::{Job, Rejection, attempt};
use crate::error::Error;

/// Lists the `CHECK` constraints. Parent tables come first, because a child table cannot drop a constraint that it
/// still inherits.
const CHECKS: &str = "
    SELECT c.conname::text, format('constraint %I on %s', c.conname, o.name), n.nspname::text, c.contypid <> 0,
        format('ALTER %s %s DROP CONSTRAINT IF EXISTS %I', o.kind, o.name, c.conname),
        format('ALTER %s %s ADD CONSTRAINT %I %s', o.kind, o.name, c.conname, pg_get_constraintdef(c.oid))
    FROM pg_constraint c JOIN pg_namespace n ON n.oid = c.connamespace, LATERAL (
        SELECT 'TABLE', oid::regclass::text, relowner, tableoid, oid FROM pg_class WHERE oid = c.conrelid
        UNION ALL SELECT 'DOMAIN', oid::regtype::text, typowner, tableoid, oid FROM pg_type WHERE oid = c.contypid
    ) AS o (kind, name, owner, class, id)
    WHERE c.contype = 'c' AND c.conislocal AND c.convalidated AND pg_has_role(o.owner, 'USAGE')
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (o.class, o.id, 'e'))
    ORDER BY o.id, c.conname";

struct Check {
    name: String,
    drop: String,
    add: Job,
    is_dropped: AtomicBool,
}

pub(super) struct Checks(Vec<Check>);

impl Checks {
    /// Drops every constraint that can be added again later. A domain's constraint is kept if the domain is used inside
    /// an array or a composite type, because PostgreSQL could not validate the constraint again.
    pub(super) async fn drop_all(session: &mut PgConnection, path: &SearchPath) -> Result<Checks, Error> {
        attempt(session, SET_CATALOG_ONLY.to_owned()).await?;
        let rows: Vec<(String, String, String, bool, String, String)> =
            sqlx::query_as(CHECKS).fetch_all(&mut *session).await?;
        let mut checks = Vec::new();
        for (name, object, schema, is_domain, drop, sql) in rows {
            let set_path = path.set_for(&schema);
            let statements = match is_domain {
                true => format!("{set_path}; {drop}; {sql}; {drop}"),
                false => drop.clone(),
            };
            checks.push(Check {
                name,
                drop,
                is_dropped: attempt(session, statements).await?.is_none().into(),
                add: Job { object, set_path, sql, can_skip_validation: true },
            });
        }
        Ok(Checks(checks))
    }

    /// Drops a constraint that [`Checks::drop_all`] kept, after that constraint has rejected a row. Returns whether
    /// `self` lists a constraint with the name given in `rejection`.
    pub(super) async fn drop_violated(
        &self,
        session: &mut PgConnection,
        rejection: &Rejection,
    ) -> Result<bool, Error> {
        let mut is_found = false;
        for check in &self.0 {
            if Some(&check.name) == rejection.constraint.as_ref() {
                if attempt(session, check.drop.clone()).await?.is_none() {
                    check.is_dropped.store(true, Ordering::Relaxed);
                }
                is_found = true;
            }
        }
        Ok(is_found)
    }

    pub(super) fn into_jobs(self) -> Vec<Job> {
        let dropped = self.0.into_iter().filter(|check| check.is_dropped.load(Ordering::Relaxed));
        dropped.map(|check| check.add).collect()
    }
}
