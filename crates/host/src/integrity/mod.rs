//! Checks one database for damage. Every member checks the database's pages and files. A primary also checks its
//! tables and indexes with `amcheck`.

mod checksum;
mod pages;

use std::collections::BTreeSet;

use reeve_database::Error;
use reeve_database::backup::shortened;
use reeve_database::integrity::{Relation, amcheck, list};
use reeve_domain::group::integrity::SERVER;
use reeve_domain::machine::frozen_text::DAMAGED_PAGES;

use crate::handle::Host;
use crate::installation::tablespaces::database_folders;

/// The maximum number of relations that are named in a description of damage.
const NAMES_MAX: usize = 3;
const NO_CHECKSUMS: &str = "pages are not checked: PostgreSQL runs without data checksums, \
    or with a non-default page or segment size";

/// The result of a check. It names damaged relations and files. It never includes PostgreSQL's messages about them,
/// because those may quote a row.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The objects that have a damaged page or a missing file.
    pub on_disk: BTreeSet<String>,
    /// The objects that failed `amcheck` and are not in `on_disk`.
    pub inconsistent: BTreeSet<String>,
    pub has_amcheck: bool,
    /// What this server does not allow to be checked. Everything else was checked.
    pub not_checked: Option<&'static str>,
    /// Why the check did not finish. Damage that was found before the error is still reported.
    pub error: Option<Error>,
}

/// Checks the database of the tenant with this id. If `database` is [`SERVER`], checks the pages of all data that
/// belongs to no tenant.
pub async fn check(host: &Host, database: &str, bytes_per_s: u64) -> Outcome {
    let mut outcome = Outcome::default();
    let checked = match database {
        SERVER => check_server(host, bytes_per_s, &mut outcome).await,
        _ => check_tenant(host, &host.server().database_of(database), bytes_per_s, &mut outcome).await,
    };
    outcome.error = checked.err();
    outcome
}

async fn check_server(host: &Host, bytes_per_s: u64, outcome: &mut Outcome) -> Result<(), Error> {
    if !pages::is_supported(host).await? {
        outcome.not_checked = Some(NO_CHECKSUMS);
        return Ok(());
    }
    if !pages::scan(host, "global", bytes_per_s).await?.is_empty() {
        outcome.on_disk.insert("the shared catalogs".to_owned());
    }
    let all = sqlx::query_as("SELECT datname::text, oid::int8 FROM pg_database");
    let all: Vec<(String, i64)> = all.fetch_all(host.server()).await?;
    for (name, oid) in all.iter().filter(|(name, _)| host.server().tenant_served_from(name).is_none()) {
        match scan_database(host, *oid, bytes_per_s).await {
            Ok(damaged) if damaged.is_empty() => {}
            Ok(_) => drop(outcome.on_disk.insert(format!("database {name}"))),
            Err(_) if oid_of(host, name).await? != Some(*oid) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn oid_of(host: &Host, database: &str) -> Result<Option<i64>, Error> {
    let query = sqlx::query_scalar("SELECT oid::int8 FROM pg_database WHERE datname = $1");
    Ok(query.bind(database).fetch_optional(host.server()).await?)
}

/// Scans a database's folders in all tablespaces, and returns the paths of the relations that have damaged pages.
async fn scan_database(host: &Host, oid: i64, bytes_per_s: u64) -> Result<BTreeSet<String>, Error> {
    let data_dir = &host.settings().data_dir;
    let folders = pages::blocking(data_dir, database_folders).await?.remove(&oid);
    let folders = folders.ok_or_else(|| Error::retry("INTEGRITY_CHECK", "the database has no folder"))?;
    let mut damaged = BTreeSet::new();
    for folder in folders {
        let folder = folder.strip_prefix(data_dir).unwrap_or(&folder).display().to_string();
        damaged.extend(pages::scan(host, &folder, bytes_per_s).await?);
    }
    Ok(damaged)
}

async fn check_tenant(
    host: &Host,
    database: &str,
    bytes_per_s: u64,
    outcome: &mut Outcome,
) -> Result<(), Error> {
    let oid = oid_of(host, database).await?;
    let oid = oid.ok_or_else(|| Error::retry("INTEGRITY_CHECK", "the database does not exist"))?;
    let damaged = match pages::is_supported(host).await? {
        true => scan_database(host, oid, bytes_per_s).await?,
        false => {
            outcome.not_checked = Some(NO_CHECKSUMS);
            BTreeSet::new()
        }
    };
    let relations = match list(host.server(), database).await {
        Ok(relations) => relations,
        Err(error) => {
            outcome.on_disk.extend(damaged.iter().map(|path| format!("file {path}")));
            if ["XX001", "XX002"].contains(&error.code()) {
                outcome.on_disk.insert("a system catalog".to_owned());
            }
            return Err(error);
        }
    };
    // Ignore a file that belongs to no relation. It is left over from a dropped relation or a failed transaction.
    let with_damage = relations.iter().filter(|relation| damaged.contains(&relation.path));
    outcome.on_disk.extend(with_damage.map(|relation| relation.name.clone()));
    outcome.on_disk.extend(without_file(host, database, &relations).await?);

    let is_standby: bool = sqlx::query_scalar("SELECT pg_is_in_recovery()").fetch_one(host.server()).await?;
    let shortened = shortened::in_database(host.server(), database, is_standby).await?;
    outcome.on_disk.extend(shortened.iter().map(|name| format!("table {name}")));
    if is_standby {
        return Ok(());
    }
    let unharmed = relations.iter().filter(|relation| !outcome.on_disk.contains(&relation.name));
    let unharmed: Vec<&Relation> = unharmed.collect();
    amcheck::run(host.server(), database, &unharmed, bytes_per_s, &mut outcome.inconsistent).await?;
    outcome.has_amcheck = true;
    Ok(())
}

/// The names of the relations whose files are missing. Unlogged relations are skipped, because a standby has no files
/// for them.
async fn without_file(host: &Host, database: &str, relations: &[Relation]) -> Result<Vec<String>, Error> {
    let logged = relations.iter().filter(|relation| relation.is_logged);
    let mut paths: BTreeSet<String> = logged.map(|relation| relation.path.clone()).collect();
    let missing = pages::blocking(&host.settings().data_dir, move |dir| {
        paths.retain(|path| matches!(dir.join(path).try_exists(), Ok(false)));
        Ok(paths)
    })
    .await?;
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    // List again: a relation may have been dropped or rewritten meanwhile.
    let now = list(host.server(), database).await?.into_iter();
    let lost = now.filter(|relation| missing.contains(&relation.path));
    Ok(lost.map(|relation| relation.name).collect())
}

impl Outcome {
    /// Whether a text from [`Outcome::damage`] reports only damaged pages or missing files. These are the kinds of
    /// damage that a standby can detect, because a standby does not run `amcheck`. Returns false if the text's list of
    /// objects was truncated.
    pub fn is_only_on_disk(damage: &str) -> bool {
        damage.split("; ").all(|part| part.ends_with(DAMAGED_PAGES))
    }

    /// A description of the damage, if there is any. Damaged tables come first, because they cannot be rebuilt.
    pub fn damage(&self) -> Option<String> {
        let on_disk = self.on_disk.iter().map(|name| (name, DAMAGED_PAGES));
        let inconsistent = self.inconsistent.iter().map(|name| (name, "fails amcheck"));
        let mut all: Vec<_> = on_disk.chain(inconsistent).collect();
        all.sort_by_key(|(name, _)| name.starts_with("index "));
        let named = all.iter().take(NAMES_MAX).map(|(name, what)| format!("{name} {what}"));
        let mut parts: Vec<String> = named.collect();
        if all.len() > NAMES_MAX {
            parts.push(format!("{} more", all.len() - NAMES_MAX));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}
