//! Lists the tenants' databases on a server that was replayed from a WAL archive. The registry compares the list with
//! its own tenants.

use std::collections::BTreeMap;

use reeve_convert::time::from_micros;
use reeve_database::freeze::FROZEN;
use reeve_database::online::closing;
use reeve_database::progress::Progress;
use reeve_database::provision::{CANARY, READY, slugs};
use reeve_database::server::connect;
use reeve_database::{Error, Server};
use reeve_proto::v1::{ArchiveListed, PointInTime, step_report};
use reeve_storage::backup::clock;
use sqlx::Connection;
use tracing::warn;

use super::Pitr;
use crate::outcome::{Outcome, Proof, StepResult};

/// Lists the tenant ids that appear in the names of roles and databases, except the id `$1`. Each row also shows
/// whether the tenant's main database exists. An adopted database counts by its tenant's id.
const TENANTS: &str = "SELECT left(name, 14), bool_or(is_own) FROM ( \
        SELECT known_as::text, length(known_as) = 14 FROM {databases} d WHERE (d.oid IN {our_databases}) IS TRUE \
        UNION ALL SELECT rolname::text, false FROM pg_roles WHERE (oid IN {our_roles}) IS TRUE) AS named (name, is_own) \
    WHERE name ~ '^t_[0-9a-f]{12}(_|$)' AND left(name, 14) <> $1 GROUP BY 1 ORDER BY 1";

/// Lists the databases of the tenants in `$1`. Each row shows whether the database was completed and can be opened, and
/// whether one of its tenant's roles has a mark of a move. An adopted database is complete, and keeps its own comment.
const CONDITIONS: &str = "SELECT known_as::text, \
        (datname <> known_as OR shobj_description(oid, 'pg_database') IS NOT DISTINCT FROM $2) AND datconnlimit <> -2, \
        known_as::text IN (SELECT left(rolname, 14) FROM pg_roles WHERE shobj_description(oid, 'pg_authid') = ANY ($3)) \
    FROM {databases} d WHERE known_as::text = ANY ($1)";

/// The tenants on a server.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tenants {
    pub databases: Vec<String>,
    /// The tenants that have no main database, but still have roles or other databases, such as one that a restore
    /// replaced.
    pub leftovers: Vec<String>,
    /// The recorded slugs of `databases`, by tenant id.
    pub slugs: BTreeMap<String, String>,
}

impl Pitr {
    /// Runs the step `list_archive`. If this step replays a lost group's archive to its end, the recoveries of the
    /// group's tenants reuse this step's scratch server.
    pub async fn list_archive(&self, point: &PointInTime, progress: &Progress) -> StepResult {
        // A restore to a given time copies only the requested database. Request the empty canary database, so that no
        // tenant's files are copied.
        let recovered = self.recover(point, CANARY, progress).await?;
        let tenants = Tenants::of(&recovered.server).await?;
        let mut listed = tenants.into_listed(recovered.reached.time);
        if point.is_survey {
            survey(&recovered.server, &mut listed, progress).await?;
        }
        let (count, end) = (listed.databases.len(), clock::show(recovered.reached.time));
        let proof =
            Proof::of(format!("the WAL archive has {count} tenant databases, and replay reached {end}"));
        Ok(Outcome::Done(Proof { result: Some(step_report::Result::ArchiveListed(listed)), ..proof }))
    }
}

/// Finds the listed databases that are empty or departing.
async fn survey(server: &Server, listed: &mut ArchiveListed, progress: &Progress) -> Result<(), Error> {
    let mut session = connect(&server.bulk_options("ctl_agent", "postgres")).await?;
    let query = sqlx::query_as(server.fill(CONDITIONS))
        .bind(&listed.databases)
        .bind(READY)
        .bind([FROZEN, closing::MARK]);
    let conditions: Vec<(String, bool, bool)> = query.fetch_all(&mut session).await?;
    session.close().await?;
    progress.begin("reading the databases' schema versions", conditions.len() as u64, "databases");
    for (name, is_ready, is_departing) in conditions {
        let database = server.database_of(&name);
        // A database that cannot be read counts as complete. Its recovery then fails and says why, instead of silently
        // using an older backup.
        if !is_ready
            || reeve_database::backup::schema_of(server, &database)
                .await
                .is_ok_and(|(version, _)| version == 0)
        {
            listed.empty.push(name);
        } else if is_departing {
            listed.departing.push(name);
        }
        progress.advance(1);
    }
    Ok(())
}

impl Tenants {
    pub(super) async fn of(server: &Server) -> Result<Tenants, Error> {
        let mut session = connect(&server.bulk_options("ctl_agent", "postgres")).await?;
        let query = sqlx::query_as(server.fill(TENANTS)).bind(server.shadow_id().to_string());
        let found: Vec<(String, bool)> = query.fetch_all(&mut session).await?;
        let mut tenants = Tenants::from_rows(found);
        // On a shared server, the database `postgres` is not Reeve's, and holds no slugs.
        if !server.is_shared() {
            match slugs::all(&mut session).await {
                Ok(recorded) => tenants.slugs = recorded,
                Err(error) => warn!(%error, "cannot read the tenants' slugs"),
            }
        }
        tenants.slugs.retain(|id, _| tenants.databases.contains(id));
        session.close().await?;
        Ok(tenants)
    }

    fn from_rows(rows: Vec<(String, bool)>) -> Tenants {
        let mut tenants = Tenants::default();
        for (id, has_database) in rows {
            match has_database {
                true => tenants.databases.push(id),
                false => tenants.leftovers.push(id),
            }
        }
        tenants
    }

    /// Formats the list so that it can be saved in a file. The first line is the format version, followed by one line
    /// per tenant and one line per slug.
    pub(super) fn to_text(&self) -> String {
        let databases = self.databases.iter().map(|id| format!("database {id}\n"));
        let leftovers = self.leftovers.iter().map(|id| format!("leftover {id}\n"));
        let slugs = self.slugs.iter().map(|(id, slug)| format!("slug {id} {slug}\n"));
        std::iter::once("1\n".to_owned()).chain(databases).chain(leftovers).chain(slugs).collect()
    }

    pub(super) fn from_text(text: &str) -> Option<Tenants> {
        let mut tenants = Tenants::default();
        for line in text.strip_prefix("1\n")?.lines() {
            match line.split_once(' ')? {
                ("database", id) => tenants.databases.push(id.to_owned()),
                ("slug", rest) => {
                    let (id, slug) = rest.split_once(' ')?;
                    tenants.slugs.insert(id.to_owned(), slug.to_owned());
                }
                (_, id) => tenants.leftovers.push(id.to_owned()),
            }
        }
        Some(tenants)
    }

    /// `micros` is the time that replay reached.
    pub(super) fn into_result(self, micros: i64) -> step_report::Result {
        step_report::Result::ArchiveListed(self.into_listed(micros))
    }

    fn into_listed(self, micros: i64) -> ArchiveListed {
        let slugs = self.databases.iter().map(|id| self.slugs.get(id).cloned().unwrap_or_default()).collect();
        ArchiveListed {
            data_time: Some(from_micros(micros)),
            databases: self.databases,
            leftovers: self.leftovers,
            slugs,
            ..ArchiveListed::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_list_is_read_back_and_an_unknown_format_version_is_rejected() {
        let mut tenants = Tenants::from_rows(vec![("t_1".to_owned(), true), ("t_2".to_owned(), false)]);
        tenants.slugs.insert("t_1".to_owned(), "hue".to_owned());
        assert_eq!(tenants.to_text(), "1\ndatabase t_1\nleftover t_2\nslug t_1 hue\n");
        assert_eq!(Tenants::from_text(&tenants.to_text()), Some(tenants));
        assert_eq!(Tenants::from_text("2\ndatabase t_1\n"), None);
    }
}
