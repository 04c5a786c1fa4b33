//! Checks one database: its pages and files on any member, and its tables and indexes with `amcheck` on a primary.

use std::collections::BTreeSet;

use reeve_domain::TenantId;
use reeve_domain::integrity::SERVER;

use super::{amcheck, pages};
use crate::backup::shortened;
use crate::postgres::{Error, Instance};

/// Relations that a description of damage names.
const NAMES_MAX: usize = 3;
const ON_DISK: &str = "has damaged or missing pages";

/// The relations that have files. A TOAST table goes by the name of its table.
const RELATIONS: &str = "
    SELECT c.oid::bigint, pg_relation_filepath(c.oid), c.relpersistence = 'p',
        format('%s %s', CASE c.relkind WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' ELSE 'table' END,
            coalesce(parent.oid, c.oid)::regclass)
    FROM pg_class c LEFT JOIN pg_class parent ON parent.reltoastrelid = c.oid
    WHERE c.relpersistence <> 't' AND NOT c.relisshared AND pg_relation_filepath(c.oid) IS NOT NULL";

/// What a check found. It names relations and files, and never holds PostgreSQL's messages, which may quote a row.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What has a damaged page or has lost its file.
    pub on_disk: BTreeSet<String>,
    /// What else has failed `amcheck`.
    pub inconsistent: BTreeSet<String>,
    pub has_amcheck: bool,
    /// Why the check did not finish. What it found until then still counts.
    pub error: Option<Error>,
}

pub(super) struct Relation {
    pub oid: i64,
    /// With its kind, such as `index public.note_pkey`.
    pub name: String,
    path: String,
    is_logged: bool,
}

/// Checks a tenant's database, or with the name [`SERVER`] the pages of all other data.
pub async fn check(host: &Instance, database: &str, bytes_per_s: u64) -> Outcome {
    let mut outcome = Outcome::default();
    let checked = match database {
        SERVER => check_server(host, bytes_per_s, &mut outcome).await,
        _ => check_tenant(host, database, bytes_per_s, &mut outcome).await,
    };
    outcome.error = checked.err();
    outcome
}

async fn check_server(host: &Instance, bytes_per_s: u64, outcome: &mut Outcome) -> Result<(), Error> {
    if !pages::scan(host, "global", bytes_per_s).await?.is_empty() {
        outcome.on_disk.insert("the shared catalogs".to_owned());
    }
    let all = sqlx::query_scalar("SELECT datname::text FROM pg_database");
    let all: Vec<String> = all.fetch_all(host).await?;
    for name in all.iter().filter(|name| TenantId::parse(name).is_err()) {
        let Some(folder) = folder_of(host, name).await? else {
            continue;
        };
        match pages::scan(host, &folder, bytes_per_s).await {
            Ok(damaged) if damaged.is_empty() => {}
            Ok(_) => drop(outcome.on_disk.insert(format!("database {name}"))),
            Err(_) if folder_of(host, name).await?.is_none() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn check_tenant(
    host: &Instance,
    database: &str,
    bytes_per_s: u64,
    outcome: &mut Outcome,
) -> Result<(), Error> {
    let folder = folder_of(host, database).await?;
    let folder = folder.ok_or_else(|| Error::retry("INTEGRITY_CHECK", "the database does not exist"))?;
    let damaged = pages::scan(host, &folder, bytes_per_s).await?;
    let relations = match list(host, database).await {
        Ok(relations) => relations,
        Err(error) => {
            outcome
                .on_disk
                .extend(damaged.iter().map(|path| format!("file {path}")));
            if ["XX001", "XX002"].contains(&error.code()) {
                outcome.on_disk.insert("a system catalog".to_owned());
            }
            return Err(error);
        }
    };
    // A file without a relation is what a dropped one, or a failed transaction, has left.
    let with_damage = relations
        .iter()
        .filter(|relation| damaged.contains(&relation.path));
    outcome
        .on_disk
        .extend(with_damage.map(|relation| relation.name.clone()));
    outcome
        .on_disk
        .extend(without_file(host, database, &relations).await?);

    let is_standby: bool = sqlx::query_scalar("SELECT pg_is_in_recovery()")
        .fetch_one(host)
        .await?;
    let shortened = shortened::in_database(host, database, is_standby).await?;
    outcome
        .on_disk
        .extend(shortened.iter().map(|name| format!("table {name}")));
    if is_standby {
        return Ok(());
    }
    let unharmed = relations
        .iter()
        .filter(|relation| !outcome.on_disk.contains(&relation.name));
    let unharmed: Vec<&Relation> = unharmed.collect();
    amcheck::run(host, database, &unharmed, bytes_per_s, &mut outcome.inconsistent).await?;
    outcome.has_amcheck = true;
    Ok(())
}

async fn folder_of(host: &Instance, database: &str) -> Result<Option<String>, Error> {
    let query = sqlx::query_scalar("SELECT 'base/' || oid FROM pg_database WHERE datname = $1");
    Ok(query.bind(database).fetch_optional(host).await?)
}

async fn list(host: &Instance, database: &str) -> Result<Vec<Relation>, Error> {
    let mut session = host.control(database).await?;
    let rows = sqlx::query_as(RELATIONS).fetch_all(&mut session).await?;
    let relations = rows.into_iter().map(|(oid, path, is_logged, name)| Relation {
        oid,
        name,
        path,
        is_logged,
    });
    Ok(relations.collect())
}

/// The names of the relations whose files are missing. A standby has none for unlogged relations.
async fn without_file(host: &Instance, database: &str, relations: &[Relation]) -> Result<Vec<String>, Error> {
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
    // It may have been dropped or rewritten since it was listed.
    let now = list(host, database).await?.into_iter();
    let lost = now.filter(|relation| missing.contains(&relation.path));
    Ok(lost.map(|relation| relation.name).collect())
}

impl Outcome {
    /// Whether a description names only damage that a standby's check can see, and leaves none out.
    pub(super) fn is_only_on_disk(damage: &str) -> bool {
        damage.split("; ").all(|part| part.ends_with(ON_DISK))
    }

    /// A description of the damage, if there is any. Tables come first, because only indexes can be rebuilt.
    pub fn damage(&self) -> Option<String> {
        let on_disk = self.on_disk.iter().map(|name| (name, ON_DISK));
        let inconsistent = self.inconsistent.iter().map(|name| (name, "fails amcheck"));
        let mut all: Vec<_> = on_disk.chain(inconsistent).collect();
        all.sort_by_key(|(name, _)| name.starts_with("index "));
        let named = all
            .iter()
            .take(NAMES_MAX)
            .map(|(name, what)| format!("{name} {what}"));
        let mut parts: Vec<String> = named.collect();
        if all.len() > NAMES_MAX {
            parts.push(format!("{} more", all.len() - NAMES_MAX));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}
