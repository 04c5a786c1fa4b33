//! Output for unknown databases. A database is unknown if a recovery found it in the lost group's WAL archive, but the
//! registry has no record of it on that group.

use reeve_client::v1::{self, Evacuation};
use serde::Serialize;

use crate::output::{Page, col, table, wrap};

/// The part of a recovery's report about unknown databases. Include it in a report with `#[serde(flatten)]`.
#[derive(Serialize)]
pub(crate) struct UnknownDatabases {
    /// If false, the archive may hold unknown databases that are not listed here.
    archive_listed: bool,
    unknown_databases: Vec<UnknownDatabase>,
}

#[derive(Serialize)]
struct UnknownDatabase {
    database: String,
    /// The group that keeps the database. Empty if the database is only in the WAL archive.
    kept_on: String,
    /// The slug that the database had. Empty if the slug is not recorded.
    former_slug: String,
    next: String,
}

impl UnknownDatabases {
    pub(crate) fn of(recovery: &Evacuation) -> UnknownDatabases {
        let one = |database: &v1::UnknownDatabase| UnknownDatabase {
            database: database.name.clone(),
            kept_on: database.group.clone(),
            former_slug: database.former_slug.clone(),
            next: match (database.slug.as_str(), database.former_slug.as_str()) {
                ("", "") => format!("reeve tenant reclaim {} SLUG", database.name),
                ("", former) if database.former_slug_taken => format!(
                    "it may be newer than tenant {former}: reeve tenant reclaim {} NEW_SLUG --rename",
                    database.name
                ),
                ("", former) => format!("reeve tenant reclaim {} {former}", database.name),
                (slug, _) => {
                    format!("it may be newer than tenant {slug}; read it with `reeve backup restore-server`")
                }
            },
        };
        UnknownDatabases {
            archive_listed: recovery.archive_listed,
            unknown_databases: recovery.unknown_databases.iter().map(one).collect(),
        }
    }

    /// Adds a table of the databases below `page`, if there are any.
    pub(crate) fn add_to(&self, page: Page) -> Page {
        let row = |one: &UnknownDatabase| {
            let place = if one.kept_on.is_empty() { "the WAL archive" } else { one.kept_on.as_str() };
            let was = match one.former_slug.as_str() {
                "" => "slug not recorded".to_owned(),
                slug => format!("was {slug}"),
            };
            vec![one.database.clone(), place.to_owned(), was, one.next.clone()]
        };
        let head = [col("UNKNOWN DATABASE"), col("KEPT IN"), col("TENANT"), wrap("NEXT")];
        match self.unknown_databases.is_empty() {
            true => page,
            false => page.and(table(head, self.unknown_databases.iter().map(row))),
        }
    }
}

/// The warning to print after a recovery that found unknown databases. A registry that was restored from a backup may
/// lack newer tenants, so in that case this also warns if the recovery did not search the WAL archive.
pub(crate) fn warning(recovery: &Evacuation) -> Option<String> {
    let group = &recovery.group;
    if !recovery.archive_listed {
        return recovery.registry_restored.then(|| {
            format!(
                "not checked: whether the WAL archive of {group} holds tenants that are newer than the registry's \
                 backup. To check, run `reeve group recover {group}` without --from-backups, to a group in the same \
                 region. If that check fails, `reeve op ls --tenant wal-archive` shows the operation"
            )
        });
    }
    let count = match recovery.unknown_databases.iter().filter(|database| database.slug.is_empty()).count() {
        0 => return None,
        1 => "1 database".to_owned(),
        count => format!("{count} databases"),
    };
    Some(format!(
        "{group} had {count} that the registry does not know. No client can use such a database until \
         `reeve tenant reclaim DATABASE SLUG` makes it a tenant again"
    ))
}
