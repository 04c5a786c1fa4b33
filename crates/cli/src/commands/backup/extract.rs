//! `reeve backup extract`: turns a backup into an unencrypted dump. It needs only the store and the root key.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use reeve_convert::time::from_micros;
use reeve_domain::TenantId;
use reeve_keys::{KeyRing, tenant_key};
use reeve_storage::backup::{self, Manifest, Repository};
use reeve_storage::store::{Location, Reason, Store, StoreError};
use serde::Serialize;

use super::{LATEST, store};
use crate::commands::tenant::export;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, bytes, col, lines, shell_word, table, time, to_the_second};
use crate::session::Session;
use crate::transfer;

const TENANTS_AT_ONCE: usize = 16;

/// Decrypt a backup into a dump that pg_restore reads; needs no registry
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup extract /mnt/backups --root-key root.key\n  reeve backup extract /mnt/backups cho-ray --root-key root.key --out cho-ray.dump\n  pg_restore --no-owner --no-privileges --dbname scratch cho-ray.dump\n\nWithout --out, the command lists the backups in the store. The dump is NOT encrypted. The store is only read."
)]
pub struct Extract {
    /// The store: a folder, or a URL such as s3://bucket/prefix
    url: String,
    /// The tenant's slug or id
    tenant: Option<String>,
    /// The cluster's root.key, its recovery key, or a file from `reeve key export`
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// A backup's id, or `latest`
    #[arg(long, default_value = LATEST, requires = "out", value_name = "ID")]
    backup: String,
    /// A file that does not exist yet, or - for standard output
    #[arg(long, requires = "tenant", value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    bucket: store::Bucket,
}

/// A committed backup.
struct CommittedBackup {
    repository: Repository,
    tenant_id: String,
    id: String,
    manifest: Manifest,
}

/// The result of a search for backups in a store.
#[derive(Default)]
struct Search {
    backups: Vec<CommittedBackup>,
    warnings: Vec<String>,
    /// The store has no key for the tenant.
    has_no_key: bool,
    /// The root key does not decrypt the tenant's key.
    is_locked: bool,
    /// The error message, if the tenant's key cannot be decrypted without another key or a key provider.
    needs: Option<String>,
}

pub(super) async fn run(args: Extract, session: &Session) -> Result<(), Failure> {
    let root_key = crate::commands::key::load(&args.root_key)?;
    let store = open(&args.url, &args.bucket)?;
    let wanted = args.tenant.map(|tenant| tenant.trim().to_ascii_lowercase());
    let backups = search(session, &store, &root_key, wanted.as_deref()).await?;
    let Some(out) = args.out else {
        let backups = backups.iter().map(Listed::from).collect();
        return session.print(&Listing { backups });
    };
    let found = choose(&backups, &wanted.unwrap_or_default(), &args.backup.trim().to_ascii_lowercase())?;
    let taken = to_the_second(&Listed::from(found).data_time);
    session.print_note(&format!("backup {} holds the data committed up to {taken}", found.id));
    if out == Path::new("-") {
        if io::stdout().is_terminal() {
            let failure = Failure::usage("a dump is binary, and standard output is a terminal", "");
            return Err(failure.fix("name a file, or pipe it into a program"));
        }
        return copy(session, found, io::stdout()).await;
    }
    let partial = export::create(&out)?;
    copy(session, found, partial.as_file()).await?;
    partial.as_file().sync_all().map_err(export::cannot_write)?;
    partial.persist_noclobber(&out).map_err(|error| export::cannot_write(error.error))?;
    session.print(&Extracted { file: out.display().to_string(), backup: found.into() })
}

pub(super) fn open(url: &str, bucket: &store::Bucket) -> Result<Store, Failure> {
    let unusable = |why: String| Failure::usage("the store cannot be read", why);
    let location =
        Location::parse(&store::url_of(url)?).map_err(|why| unusable(why.replace("backup.s3", "--help")))?;
    let (options, keys) = match &location {
        Location::Folder(path) if !path.is_dir() => {
            return Err(unusable(format!("{} is not a folder", path.display())));
        }
        Location::Folder(_) => Default::default(),
        Location::Bucket { .. } => bucket.to_wire(&location)?,
    };
    store::open(&location, &options, keys.as_ref()).map_err(unreadable)
}

/// Lists the backups of one tenant or of all tenants, sorted by slug and then newest first. Prints a warning for
/// backups that cannot be read.
async fn search(
    session: &Session,
    store: &Store,
    root_key: &KeyRing,
    wanted: Option<&str>,
) -> Result<Vec<CommittedBackup>, Failure> {
    let tenants = backup::tenants(store).await.map_err(unreadable)?;
    let tenants: Vec<_> = tenants.iter().filter_map(|id| TenantId::parse(id).ok()).collect();
    let searches = stream::iter(&tenants).map(|tenant| search_tenant(store, root_key, tenant, wanted));
    let searches: Vec<Search> = searches.buffered(TENANTS_AT_ONCE).try_collect().await.map_err(unreadable)?;
    let has_wanted = searches.iter().any(|search| !search.backups.is_empty());
    if let Some(why) = searches.iter().find_map(|search| search.needs.clone()).filter(|_| !has_wanted) {
        return Err(Failure::error("the backups cannot be decrypted", why));
    }
    if !searches.is_empty() && searches.iter().all(|search| search.has_no_key) {
        let failure = Failure::error("the store has no key for any tenant", "the backups were not read");
        return Err(failure.fix("put tenants/TENANT/key back from a copy of the store"));
    }
    if !searches.is_empty() && searches.iter().all(|search| search.is_locked) {
        let failure = Failure::error("the root key decrypts none of the tenants' keys in this store", "");
        return Err(failure.fix("give the root.key of the cluster that wrote these backups"));
    }
    let mut backups = Vec::new();
    for search in searches {
        for warning in search.warnings {
            session.print_warning(&format!("warning: {warning}"));
        }
        backups.extend(search.backups);
    }
    backups.sort_by_key(|found| (found.manifest.slug.clone(), -found.manifest.data_time_micros));
    Ok(backups)
}

async fn search_tenant(
    store: &Store,
    root_key: &KeyRing,
    tenant: &TenantId,
    wanted: Option<&str>,
) -> Result<Search, StoreError> {
    let wrapped = match backup::read_key(store, tenant.as_str()).await {
        Err(error) if error.reason == Reason::NoKey => Some(Vec::new()),
        wrapped => wrapped?,
    };
    let mut search = Search::default();
    let keys = match wrapped.map(|wrapped| tenant_key::open(root_key, tenant, &wrapped)) {
        Some(Ok(keys)) => keys,
        failed => {
            let why = match &failed {
                None => " is missing from the store".to_owned(),
                Some(Err(error @ (reeve_keys::Error::Locked(_) | reeve_keys::Error::Provider { .. }))) => {
                    search.needs = Some(error.to_string());
                    format!(": {error}")
                }
                Some(_) => " cannot be decrypted with this root key".to_owned(),
            };
            search.warnings.push(format!("the key of {tenant}{why}; its backups were not read"));
            (search.is_locked, search.has_no_key) = (true, failed.is_none());
            return Ok(search);
        }
    };
    let repository = Repository::new(store.clone(), tenant.as_str(), &keys.current);
    let repository = keys.others.iter().fold(repository, |repository, key| repository.with_other_key(key));
    for id in repository.backups().await? {
        match repository.find(&id).await {
            // A slug never changes. So if one manifest does not match `wanted`, none of this tenant's backups does.
            Ok(Some(manifest))
                if wanted.is_some_and(|name| name != manifest.slug && name != tenant.as_str()) =>
            {
                return Ok(Search::default());
            }
            Ok(Some(manifest)) => search.backups.push(CommittedBackup {
                repository: repository.clone(),
                tenant_id: tenant.to_string(),
                id,
                manifest,
            }),
            Ok(None) => {}
            Err(error) if error.reason == Reason::Damaged => search.warnings.push(error.what),
            Err(error) => return Err(error),
        }
    }
    Ok(search)
}

fn choose<'a>(
    backups: &'a [CommittedBackup],
    tenant: &str,
    id: &str,
) -> Result<&'a CommittedBackup, Failure> {
    let owners: BTreeSet<&str> = backups.iter().map(|found| found.tenant_id.as_str()).collect();
    if id == LATEST && owners.len() > 1 {
        let what = format!("more than one tenant was named {tenant}");
        let failure = Failure::new(Exit::Conflict, what, Vec::from_iter(owners).join(", "));
        return Err(failure.fix("run this without --out to list their backups, and choose one with --backup"));
    }
    let is_wanted =
        |found: &&CommittedBackup| found.id == id || (id == LATEST && !found.manifest.is_point_in_time);
    backups.iter().find(is_wanted).ok_or_else(|| {
        let which = if id == LATEST { String::new() } else { format!(" {id}") };
        Failure::new(Exit::NotFound, format!("the store has no backup{which} of {tenant}"), "")
            .fix("run this with only the store and --root-key to list its backups")
    })
}

async fn copy(session: &Session, found: &CommittedBackup, mut to: impl Write) -> Result<(), Failure> {
    let bar = transfer::bar(session, "extracted", Some(found.manifest.parts.dump_bytes));
    let mut parts = found.repository.read(&found.id, &found.manifest.parts);
    while let Some(part) = parts.try_next().await.map_err(unreadable)? {
        to.write_all(&part).map_err(export::cannot_write)?;
        bar.inc(part.len() as u64);
    }
    to.flush().map_err(export::cannot_write)
}

pub(super) fn unreadable(error: StoreError) -> Failure {
    match error.reason {
        Reason::Damaged => {
            Failure::error("the backup is damaged", error.what).fix("choose another one with --backup")
        }
        _ => Failure::error("the store cannot be read", error.what.replace("backup.s3.", "")),
    }
}

#[derive(Serialize)]
struct Listed {
    slug: String,
    tenant_id: String,
    id: String,
    data_time: String,
    /// The backup was made from the WAL archive for a point-in-time restore. `latest` never selects it.
    point_in_time: bool,
    rows: u64,
    dump_bytes: u64,
    schema_version: u32,
    postgres_version: String,
}

impl From<&CommittedBackup> for Listed {
    fn from(found: &CommittedBackup) -> Listed {
        let manifest = &found.manifest;
        Listed {
            slug: manifest.slug.clone(),
            tenant_id: found.tenant_id.clone(),
            id: found.id.clone(),
            data_time: time(Some(from_micros(manifest.data_time_micros))),
            point_in_time: manifest.is_point_in_time,
            rows: manifest.rows(),
            dump_bytes: manifest.parts.dump_bytes,
            schema_version: manifest.schema_version,
            postgres_version: manifest.postgres_version.clone(),
        }
    }
}

#[derive(Serialize)]
struct Listing {
    backups: Vec<Listed>,
}

impl Show for Listing {
    fn lines(&self) -> Vec<String> {
        lines(&self.backups)
    }

    fn page(&self) -> Page {
        let row = |one: &Listed| {
            vec![
                one.slug.clone(),
                one.tenant_id.clone(),
                one.id.clone(),
                to_the_second(&one.data_time),
                one.rows.to_string(),
                bytes(one.dump_bytes),
                one.postgres_version.clone(),
            ]
        };
        let head = ["TENANT", "ID", "BACKUP", "AS OF", "ROWS", "DUMP", "POSTGRES"].map(col);
        table(head, self.backups.iter().map(row))
            .or("no backup was found; give the URL that the store was added with")
    }
}

#[derive(Serialize)]
struct Extracted {
    file: String,
    backup: Listed,
}

impl Show for Extracted {
    fn page(&self) -> Page {
        let (file, word, size) = (&self.file, shell_word(&self.file), bytes(self.backup.dump_bytes));
        format!(
            "wrote {file} ({size}); load it with `pg_restore --no-owner --no-privileges --dbname NAME {word}`"
        )
        .into()
    }
}
