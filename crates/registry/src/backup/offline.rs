//! The backup commands that work on files while no node runs.
//!
//! These commands need the code for the Raft log and the archive of changes. The `reeve` CLI does not include that
//! code, so it starts `reeve-registry` to run them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use reeve_storage::store::{Location, StoreError, error_chain};
use serde_json::{Value, json};

use super::store::BackupStoreError;
use super::store::lookup::StoredBackup;
use super::{BackupError, Header, RestoreOptions, VerifyReport, check, extract, from_store, open, restore};
use crate::config;
use crate::keys::{KeyProvider, KeyRing};

/// Commands that work on backups without a running node.
#[derive(Clone, Debug, Subcommand)]
pub enum OfflineCommand {
    /// Verify a snapshot. Without the root key, only its structure and checksums are checked.
    Verify {
        #[command(flatten)]
        from: SnapshotSource,
        /// The cluster's root key, its recovery key, or a file from `reeve key export`.
        #[arg(long, value_name = "FILE")]
        root_key: Option<PathBuf>,
    },
    /// Create the first node of a new cluster from a snapshot.
    Restore {
        #[command(flatten)]
        from: SnapshotSource,
        /// The cluster's root key, its recovery key, or a file from `reeve key export`.
        #[arg(long, value_name = "FILE")]
        root_key: PathBuf,
        /// The folder to create. It must not exist.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// The new node's API address.
        #[arg(long, value_name = "HOST:PORT")]
        api: String,
        /// The new node's peer address.
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// The name of the new cluster's admin.
        #[arg(long, value_name = "NAME")]
        admin: String,
        /// A folder with files that `reeve-agent records export` wrote.
        #[arg(long, value_name = "DIR")]
        records: Option<PathBuf>,
    },
    /// Read a backup store for `reeve recover`, which sends its request as JSON on standard input.
    FromStore,
    /// Save a snapshot file from the data folder of a stopped node.
    Extract {
        /// The node's data folder.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// The cluster's root key, its recovery key, or a file from `reeve key export`.
        #[arg(long, value_name = "FILE")]
        root_key: PathBuf,
        /// The snapshot file to write.
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
    },
}

/// Where a snapshot is.
#[derive(Clone, Debug, Args)]
pub struct SnapshotSource {
    /// A file, `s3://bucket/prefix/name`, or `s3://bucket/prefix` for the newest backup under that prefix.
    #[arg(long, value_name = "FILE|URL")]
    file: PathBuf,
    /// A file whose `[backup.s3]` section gives access to the bucket.
    ///
    /// A node's configuration file can be used.
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
}

/// Why an offline command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("{what}; {fix}")]
    Store { what: String, fix: &'static str },
    #[error("the backup store's settings are invalid: {0}")]
    Settings(String),
    /// The store, the key or the backup cannot be used for a recovery.
    #[error("{0}")]
    Unfit(String),
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        Error::Unfit(format!("the store cannot be read: {}", error.what.replace("backup.s3.", "")))
    }
}

impl From<BackupStoreError> for Error {
    fn from(error: BackupStoreError) -> Error {
        match error {
            BackupStoreError::Backup(error) => Error::Backup(error),
            other => {
                let diagnosis = other.diagnosis();
                Error::Store { fix: diagnosis.cause.fix(), what: diagnosis.to_string() }
            }
        }
    }
}

impl From<crate::keys::Error> for Error {
    fn from(error: crate::keys::Error) -> Error {
        Error::Backup(error.into())
    }
}

impl SnapshotSource {
    /// Finds the backup that the URL names. Returns `None` if the source is a local file.
    async fn source(&self) -> Result<Option<StoredBackup>, Error> {
        let Some(url) = self.file.to_str().filter(|text| Location::is_url(text)) else {
            return Ok(None);
        };
        let settings = config::load_backup(self.settings.as_deref(), reeve_config::environment());
        let settings = settings.map_err(|error| Error::Settings(error_chain(&error)))?.s3;
        Ok(Some(StoredBackup::find(url, &settings).await?))
    }
}

/// Runs the command, and returns its result as a JSON object.
pub async fn run(verb: OfflineCommand) -> Result<Value, Error> {
    match verb {
        OfflineCommand::Verify { from, root_key } => {
            let root = root_key.map(|path| KeyRing::read(&path)).transpose()?;
            let root = root.map(|root| Arc::new(root) as Arc<dyn KeyProvider>);
            match from.source().await? {
                Some(source) => {
                    let mut output = report_json(&source.verify(root).await?);
                    output["name"] = source.name().into();
                    Ok(output)
                }
                None => {
                    let (report, _) = check(open(&from.file)?, root.as_deref(), &mut |_| Ok(()))?;
                    Ok(report_json(&report))
                }
            }
        }
        OfflineCommand::Restore { from, root_key, out, api, peer, admin, records } => {
            let source = from.source().await?;
            let fetched = match &source {
                Some(source) => Some(DownloadedFile::get(source, &out).await?),
                None => None,
            };
            let order = RestoreOptions {
                file: fetched.as_ref().map_or(from.file, |fetched| fetched.0.clone()),
                sum: source.as_ref().and_then(|source| source.sum().map(str::to_owned)),
                root_key,
                out,
                api_address: api,
                peer_address: peer,
                admin,
                records,
            };
            let mut made = json!(restore(&order).await?);
            if let Some(source) = &source {
                made["name"] = source.name().into();
            }
            Ok(made)
        }
        OfflineCommand::FromStore => {
            // The parser's error is left out, because it could quote a secret key from the request.
            let unfit = |_| Error::Unfit("install the same version of reeve and reeve-registry".to_owned());
            from_store::run(serde_json::from_reader(std::io::stdin()).map_err(unfit)?).await
        }
        OfflineCommand::Extract { data_dir, root_key, file } => {
            let found = extract(&data_dir, &root_key, &file)?;
            let mut output = about(&found.header);
            output["rolled_back_from"] = found.rolled_back_from.into();
            output["missing"] = json!(found.missing);
            Ok(output)
        }
    }
}

/// A downloaded backup, still encrypted, next to the output folder. It is deleted on drop.
struct DownloadedFile(PathBuf);

impl DownloadedFile {
    async fn get(source: &StoredBackup, out: &Path) -> Result<DownloadedFile, Error> {
        let mut file = out.as_os_str().to_owned();
        file.push(".snapshot");
        let file = PathBuf::from(file);
        if file.exists() {
            return Err(BackupError::file(&file, "it already exists; move it away").into());
        }
        let fetched = DownloadedFile(file);
        source.fetch(&fetched.0).await?;
        Ok(fetched)
    }
}

impl Drop for DownloadedFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot delete a temporary copy of the snapshot; remove it");
        }
    }
}

fn report_json(report: &VerifyReport) -> Value {
    let inside = report.inside.as_ref().map(|inside| {
        let mut object = about(&inside.header);
        object["shards"] = inside.shards.into();
        object["records"] = inside.records.into();
        object
    });
    json!({
        "bytes": report.bytes,
        "blocks": report.blocks,
        "sha256": report.sum,
        "root_key": report.root_key,
        "inside": inside,
    })
}

fn about(header: &Header) -> Value {
    json!({
        "format": header.format,
        "program": header.program,
        "node": header.node,
        "cluster": header.cluster,
        "cluster_id": header.cluster_id,
        "cluster_version": header.cluster_version,
        "revision": header.revision,
        "tenants": header.tenants,
        "changes": header.changes,
        "saved_ms": header.saved_ms,
        "state_hash": hex::encode(header.state_hash),
    })
}
