//! A backup's manifest, which lists the contents that a restore must find in the backup. Writing the manifest commits
//! the backup.

use serde::{Deserialize, Serialize};

use super::{
    Parts, ROOT, Repository, create, damaged, delete_folder, folders, get, header, missing, other,
    without_header,
};
use crate::store::{Reason, StoreError};

pub(super) const KIND: &str = "manifest";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The tenant's slug when the backup was taken.
    pub slug: String,
    /// The backup holds what was committed up to this time, in microseconds since the Unix epoch.
    pub data_time_micros: i64,
    /// Whether the backup was made from the WAL archive, for a point-in-time restore. Such a backup does not count as
    /// the latest backup.
    pub is_point_in_time: bool,
    pub postgres_version: String,
    pub database_bytes: u64,
    pub schema_version: u32,
    /// The tables, sorted by name. They are read in the same snapshot as the dump.
    pub tables: Vec<Table>,
    /// `None` if the backup was taken by release 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contents: Option<Contents>,
    pub parts: Parts,
    /// For a backup made from the WAL archive: warnings about data that is missing or may be missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// For the first backup of an online move: the WAL position at which the move's replication slot begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot_lsn: Option<u64>,
    /// The database's locale and settings; see `reeve_domain::tenant::profile`. `None` before release 0.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<serde_json::Value>,
}

/// The hashes that a restored database is verified against, taken in the same snapshot as the dump.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The version of the hashing method.
    pub version: u32,
    pub definitions: Vec<Definition>,
    pub rows: Vec<RowSet>,
    pub large_objects: Digest,
    /// The relations whose computed values could not be read. A restore must recompute those values. Each relation is
    /// a materialized view or a table with generated columns.
    pub recomputed: Vec<String>,
    /// What the database had and the backup lacks, such as `relation public.scratch`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The object's kind and name, such as `index public.visit_day`.
    pub name: String,
    /// A hash of the object's structure, which is the same in every version of PostgreSQL.
    pub structure: String,
    /// A hash of the object's expressions, as the source's major version of PostgreSQL prints them.
    pub text: String,
}

/// The rows of a table, of a partitioned table with all its partitions, or of a materialized view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSet {
    /// The schema-qualified name, quoted for SQL.
    pub name: String,
    pub is_view: bool,
    /// The columns that were hashed, in hashing order.
    pub columns: Vec<String>,
    pub digest: Digest,
    /// The id of an extra block, appended to the dump, that holds the rows with their computed values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block: Option<i64>,
    /// The entries of the dump that `block` replaces. A restore skips these entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<i64>,
}

/// An order-independent digest of rows or large objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub count: u64,
    pub hash: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The schema-qualified name, quoted for SQL.
    pub name: String,
    pub rows: u64,
    /// An order-independent hash of the table's rows. It is used when a tenant moves from or to an agent of release
    /// 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

impl Manifest {
    pub fn rows(&self) -> u64 {
        self.tables.iter().map(|table| table.rows).sum()
    }
}

impl Repository {
    /// The manifest of a backup, or `None` if the backup is not committed.
    pub async fn find(&self, backup: &str) -> Result<Option<Manifest>, StoreError> {
        let name = self.name(backup, KIND);
        let Some(object) = get(&self.store, &name).await? else {
            return Ok(None);
        };
        let json = match self.open(&name, without_header(&name, KIND, &object)?) {
            Ok(json) => json,
            Err(_) if self.has_other_key(backup).await? => {
                let why = format!(
                    "backup {backup} was made with another key, so the tenant's current key cannot decrypt it. Keep \
                     a copy of {ROOT}/{}/key, which other backups may need. Then replace it with this backup's key",
                    self.tenant
                );
                return Err(StoreError::new(Reason::NoKey, why));
            }
            Err(error) => return Err(error),
        };
        serde_json::from_slice(&json).map_err(|_| damaged(&name, "cannot be parsed"))
    }

    /// Whether the backup was encrypted with another key. This is called when the manifest cannot be decrypted. If the
    /// backup's first part still decrypts, the key is right and the manifest is damaged.
    async fn has_other_key(&self, backup: &str) -> Result<bool, StoreError> {
        let mut has_part = false;
        for attempt in folders(&self.store, &format!("{ROOT}/{}/{backup}", self.tenant)).await? {
            let name = self.name(backup, &format!("{attempt}/{:08}", 0));
            if let Some(part) = get(&self.store, &name).await? {
                if self.open(&name, &part).is_ok() {
                    return Ok(false);
                }
                has_part = true;
            }
        }
        Ok(has_part)
    }

    /// The manifest of a backup that was committed.
    pub async fn manifest(&self, backup: &str) -> Result<Manifest, StoreError> {
        self.read_either(|from| async move {
            match from.find(backup).await? {
                Some(manifest) => Ok(manifest),
                None => Err(missing(&from.store, &from.name(backup, KIND)).await),
            }
        })
        .await
    }

    /// Commits a backup unless another attempt already has. Returns the committed manifest.
    pub async fn commit(&self, backup: &str, manifest: &Manifest) -> Result<Manifest, StoreError> {
        let name = self.name(backup, KIND);
        let sealed = self.seal(&name, &serde_json::to_vec(manifest).map_err(other)?)?;
        create(&self.store, &name, [header(KIND).into_bytes(), sealed].concat()).await?;
        self.manifest(backup).await
    }

    /// Deletes the parts of every attempt at this backup, except the attempt that was committed.
    pub async fn tidy(&self, backup: &str, committed: &Manifest) -> Result<(), StoreError> {
        for attempt in folders(&self.store, &format!("{ROOT}/{}/{backup}", self.tenant)).await? {
            if attempt != committed.parts.attempt {
                delete_folder(&self.store, &self.name(backup, &attempt)).await?;
            }
        }
        Ok(())
    }
}
