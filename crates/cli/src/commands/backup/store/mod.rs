//! `reeve backup store`: adds, lists and removes the folders and buckets that hold backups.

mod bucket;
mod check;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_storage::store::{Location, Service};
use serde_json::json;

pub(crate) use self::bucket::{Bucket, open, url_of};
use self::check::{Added, MemberCheck, NOT_ADDED};
use super::views;
use crate::args::dry_run::{self, DryRunArgs};
use crate::commands::region;
use crate::failure::{Failure, refused};
use crate::output::Freshness;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub enum Verb {
    Add(Box<Add>),
    /// List the stores, and how much each holds
    #[command(after_help = "Examples:\n  reeve backup store ls")]
    Ls,
    Rm(Remove),
}

/// Add a store for a region's backups, or change a store's keys and options
#[derive(Debug, Default, Args)]
#[command(
    after_help = "Examples:\n  reeve backup store add /mnt/backups\n  reeve backup store add s3://backups/vn --region vn --endpoint https://s3.example --access-key-file id --secret-key-file secret\n  reeve backup store add gs://backups/vn --region vn --secret-key-file account.json\n  reeve backup store add /mnt/offsite --region vn --name offsite --copy-of vn\n\nEach member of the region first tests the store, and nothing is changed if a test fails. A region's new backups go to the store that was added last; earlier backups stay where they are. If the store is a folder, it must be mounted at the same path on every database host of the region. Both the agent and PostgreSQL's user must be able to write to it."
)]
pub struct Add {
    /// A folder, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix
    ///
    /// az:// needs AZURE_STORAGE_ACCOUNT. You can also give https://ACCOUNT.blob.core.windows.net/CONTAINER/prefix.
    url: String,
    /// The region whose backups the store holds. Optional if the cluster has only one region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// The store's name; by default the region's name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Point-in-time recovery window in days, 7 by default; 0 archives no WAL
    #[arg(long, value_name = "N")]
    pitr_days: Option<u32>,
    /// Make the new store a copy of STORE.
    ///
    /// The copy gets the backups, WAL and audit records of STORE. If STORE fails, restores read from the copy.
    #[arg(long, value_name = "STORE", requires = "name", conflicts_with = "pitr_days")]
    copy_of: Option<String>,
    /// Keep the registry's own backups out of this store.
    ///
    /// The registry's backups contain the names of tenants from all regions. They go to the oldest store that does not
    /// have this option, and to that store's copy.
    #[arg(long)]
    no_registry_backups: bool,
    /// Undo --no-registry-backups
    #[arg(long, conflicts_with = "no_registry_backups")]
    registry_backups: bool,
    /// Do not test the store first
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    bucket: Bucket,
    /// Undo --sse-s3 or --sse-kms-key-id; an existing store otherwise keeps that option
    #[arg(long, conflicts_with_all = ["sse_s3", "sse_kms_key_id"], help_heading = "Bucket options")]
    no_sse: bool,
}

/// Remove a store from the registry; nothing in it is deleted
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve backup store rm vn")]
pub struct Remove {
    /// The store's name
    store: String,
    /// Remove the store even if it holds backups or audit records.
    ///
    /// If the store has a copy, the copy replaces it. Backups that were not copied can then be read only with `reeve
    /// backup extract`.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(super) async fn run(verb: Verb, session: &Session) -> Result<(), Failure> {
    match verb {
        Verb::Add(args) => {
            let trial = args.trial;
            let (name, added) = add(*args, session).await?;
            trial.print(session, format!("store {name} would be added"), added)
        }
        Verb::Ls => {
            let listed = list(session).await?;
            session.print(&views::Stores {
                stores: listed.stores.into_iter().map(Into::into).collect(),
                freshness: Freshness::of(listed.freshness),
            })
        }
        Verb::Rm(args) => remove(args, session).await,
    }
}

pub(crate) async fn list(session: &Session) -> Result<v1::ListStoresResponse, Failure> {
    let request = session.ask(v1::ListStoresRequest::default());
    Ok(session.api()?.backups().list_stores(request).await?.into_inner())
}

/// Tests and adds a region's store, as `backup store add` does without further flags.
pub(crate) async fn add_with_defaults(
    url: String,
    region: &str,
    bucket: Bucket,
    session: &Session,
) -> Result<(), Failure> {
    add(Add { url, region: Some(region.to_owned()), bucket, ..Add::default() }, session).await.map(drop)
}

/// Parses a store's URL. Fails if the URL names a folder and the user also gave bucket options.
pub(crate) fn location_of(url: &str, bucket: &Bucket) -> Result<Location, Failure> {
    let location = Location::parse(url);
    let location = location.map_err(|why| Failure::usage(NOT_ADDED, why.replace("backup.s3", "--help")))?;
    if matches!(location, Location::Folder(_)) && *bucket != Bucket::default() {
        let failure = Failure::usage(NOT_ADDED, "a folder takes no bucket options");
        return Err(failure.fix("omit them, or give the bucket as s3://bucket/prefix"));
    }
    Ok(location)
}

/// Returns the store's name, and the store with its test results.
async fn add(args: Add, session: &Session) -> Result<(String, Added), Failure> {
    let url = url_of(&args.url)?;
    let location = location_of(&url, &args.bucket)?;
    let region = region::given_or_only(args.region.as_deref(), session).await?;
    let mut request = v1::AddStoreRequest {
        request_id: session.request_id(),
        name: args.name.unwrap_or_default().to_ascii_lowercase(),
        region,
        url,
        pitr_days: args.pitr_days,
        copy_of: args.copy_of.unwrap_or_default().to_ascii_lowercase(),
        registry_backups: (args.registry_backups || args.no_registry_backups)
            .then_some(args.registry_backups),
        validate_only: true,
        ..Default::default()
    };
    match &location {
        Location::Folder(path) if !path.is_dir() && (args.no_check || args.trial.dry_run) => session
            .print_note(&format!(
                "note: {} is not a folder on this machine; it must be one on every database host of {}",
                path.display(),
                request.region
            )),
        Location::Folder(_) => {}
        Location::Bucket { .. } => {
            let (options, keys) =
                args.bucket.to_wire(&location).map_err(|failure| failure.doing(NOT_ADDED))?;
            (request.s3, request.keys) = (Some(options), keys);
        }
    }
    if location.service() == Some(&Service::S3) && !args.no_sse {
        let listed = list(session).await.map_err(|failure| failure.doing(NOT_ADDED))?;
        if let Some(flag) = keep_encryption(&mut request, &listed.stores) {
            session
                .print_note(&format!("note: the store keeps its option {flag}; add --no-sse to remove it"));
        }
    }
    // Let the registry validate the request first, because the tests below write to the store.
    let mut added = send(session, &request).await?;
    let mut checks = Vec::new();
    if !args.trial.dry_run && !args.no_check {
        checks = test(session, &request, &added).await?;
    }
    if !args.trial.dry_run {
        let had_registry_backups =
            args.no_registry_backups && gets_registry_backups(session, &added.name).await;
        request.validate_only = false;
        added = send(session, &request).await?;
        note_missing_copy(session, &added).await;
        if had_registry_backups {
            let url = &added.url;
            session.print_note(&format!(
                "note: the registry's earlier backups stay in {url}/registry until you delete them"
            ));
        }
    }
    Ok((added.name.clone(), Added { store: views::Store::from(added), checks }))
}

/// Tests a store, and then adds it or replaces its settings.
pub(crate) async fn test_and_add(session: &Session, request: v1::AddStoreRequest) -> Result<(), Failure> {
    let planned = send(session, &v1::AddStoreRequest { validate_only: true, ..request.clone() }).await?;
    if !test(session, &request, &planned).await?.iter().any(MemberCheck::has_passed) {
        session.print_warning(&format!("warning: store {} was not checked by any member", planned.name));
    }
    send(session, &v1::AddStoreRequest { validate_only: false, ..request }).await.map(drop)
}

/// Asks the region's members to test the store that the request's dry run has returned.
async fn test(
    session: &Session,
    request: &v1::AddStoreRequest,
    planned: &v1::Store,
) -> Result<Vec<MemberCheck>, Failure> {
    let checks = check::run(session, request, &planned.name).await?;
    let is_tested = checks.iter().any(MemberCheck::has_passed);
    if let (Some(options), Some(keys), false) = (&planned.s3, &request.keys, is_tested) {
        check(&location_of(&request.url, &Bucket::default())?, options, keys).await?;
    }
    Ok(checks)
}

/// Gives a known bucket these options and keys, without testing them.
pub(crate) async fn replace_options(
    name: &str,
    region: &str,
    url: &str,
    bucket: &Bucket,
    session: &Session,
) -> Result<(), Failure> {
    let (options, keys) = bucket.to_wire(&location_of(url, bucket)?)?;
    let mut request = v1::AddStoreRequest {
        request_id: reeve_client::request_id(),
        name: name.to_owned(),
        region: region.to_owned(),
        url: url.to_owned(),
        s3: Some(options),
        keys,
        ..Default::default()
    };
    keep_encryption(&mut request, &list(session).await?.stores);
    send(session, &request).await.map(drop)
}

/// If `request` changes one of `stores` and names no encryption, copies that store's encryption into the request. The
/// registry replaces all options of a bucket, so a change of keys would otherwise turn the encryption off. Returns the
/// flag of the option that was copied.
fn keep_encryption(request: &mut v1::AddStoreRequest, stores: &[v1::Store]) -> Option<String> {
    let name = if request.name.is_empty() { &request.region } else { &request.name };
    let url = request.url.trim_end_matches('/');
    let known = stores.iter().find(|store| store.name.eq_ignore_ascii_case(name) && store.url == url);
    let (known, given) = (known?.s3.as_ref()?, request.s3.as_mut()?);
    if given.sse_s3 || !given.sse_kms_key_id.is_empty() {
        return None;
    }
    given.sse_s3 = known.sse_s3;
    given.sse_kms_key_id.clone_from(&known.sse_kms_key_id);
    match known.sse_kms_key_id.as_str() {
        "" => known.sse_s3.then(|| "--sse-s3".to_owned()),
        key => Some(format!("--sse-kms-key-id {key}")),
    }
}

async fn gets_registry_backups(session: &Session, name: &str) -> bool {
    let stores = list(session).await.map(|listed| listed.stores).unwrap_or_default();
    stores.iter().any(|store| store.name == name && store.registry_backups.is_some())
}

/// Prints a note if an earlier store of the region has a copy, but the added store has no copy. A copy mirrors only
/// one store. The region's new backups go to the added store, so they are not copied.
async fn note_missing_copy(session: &Session, added: &v1::Store) {
    let stores = list(session).await.map(|listed| listed.stores).unwrap_or_default();
    let in_region = stores.iter().filter(|store| store.region == added.region);
    let originals: Vec<_> = in_region.filter_map(|store| Some(&store.copy.as_ref()?.of)).collect();
    if added.current && !originals.is_empty() && !originals.contains(&&added.name) {
        let name = &added.name;
        session.print_note(&format!(
            "note: new backups are not copied until you add a store with --copy-of {name}"
        ));
    }
}

async fn send(session: &Session, request: &v1::AddStoreRequest) -> Result<v1::Store, Failure> {
    let response = session.api()?.backups().add_store(session.ask(request.clone())).await;
    let response = response.map_err(refused(NOT_ADDED)).map_err(|failure| match failure.reason {
        Some(v1::ErrorReason::AlreadyExists) => failure.fix("give the new store another name with --name"),
        _ => {
            Failure { why: failure.why.replace("set allow_plain_http", "add --allow-plain-http"), ..failure }
        }
    })?;
    Ok(response.into_inner().store.unwrap_or_default())
}

/// Tests a bucket from this machine. This is the fallback when no member has tested the bucket.
async fn check(location: &Location, options: &v1::S3Options, keys: &v1::S3Keys) -> Result<(), Failure> {
    let name = format!("check-{}", reeve_client::request_id());
    let checked = async { open(location, options, Some(keys))?.check(&name, false).await };
    checked.await.map_err(|error| {
        let why = format!("a test of the bucket failed: {}", error.what.replace("backup.s3.", ""));
        Failure::error(NOT_ADDED, why)
            .fix("fix the error; if only the database hosts can reach the bucket, add --no-check")
    })
}

async fn remove(args: Remove, session: &Session) -> Result<(), Failure> {
    let store = args.store;
    let request = v1::RemoveStoreRequest {
        request_id: session.request_id(),
        store: store.clone(),
        force: args.force,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().remove_store(session.ask(request)).await;
    response.map_err(refused(format!("store {store} was not removed")))?;
    match args.trial.dry_run {
        true => dry_run::print_result(
            session,
            format!("store {store} would be removed"),
            json!({ "removed": store }),
        ),
        false => session.print(&views::RemovedStore { removed: store }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_keeps_its_encryption_unless_the_request_names_another() {
        let options = |sse_s3: bool, key: &str| {
            Some(v1::S3Options { sse_s3, sse_kms_key_id: key.to_owned(), ..Default::default() })
        };
        let (none, own, kms) = (options(false, ""), options(true, ""), options(false, "alias/a"));
        for (name, known, given, expected, flag) in [
            ("", &kms, &none, &kms, Some("--sse-kms-key-id alias/a")),
            ("vn", &own, &none, &own, Some("--sse-s3")),
            ("", &kms, &own, &own, None),
            ("", &own, &kms, &kms, None),
            ("", &none, &none, &none, None),
            ("other", &kms, &none, &none, None),
        ] {
            let store = v1::Store {
                name: "vn".to_owned(),
                url: "s3://backups".to_owned(),
                s3: known.clone(),
                ..Default::default()
            };
            let mut request = v1::AddStoreRequest {
                name: name.to_owned(),
                region: "vn".to_owned(),
                url: "s3://backups/".to_owned(),
                s3: given.clone(),
                ..Default::default()
            };
            assert_eq!(keep_encryption(&mut request, &[store]).as_deref(), flag);
            assert_eq!(&request.s3, expected);
        }
    }
}
