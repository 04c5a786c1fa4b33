//! The manifest, which commits a backup and says what a restore must find in it.

use serde::{Deserialize, Serialize};

use super::{
    Parts, ROOT, Repository, create, damaged, delete_folder, folders, get, header, missing, other,
    without_header,
};
use crate::store::StoreError;

const KIND: &str = "manifest";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The tenant's slug when the backup was taken.
    pub slug: String,
    /// The backup holds what was committed by then, in microseconds since the Unix epoch.
    pub data_time_micros: i64,
    /// It was made from the WAL archive for a restore, and does not count as the latest.
    pub is_point_in_time: bool,
    pub postgres_version: String,
    pub database_bytes: u64,
    pub schema_version: u32,
    /// From the same snapshot as the dump, sorted by name.
    pub tables: Vec<Table>,
    pub parts: Parts,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// With its schema, quoted for SQL.
    pub name: String,
    pub rows: u64,
    /// Of its rows in any order, if that was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

impl Manifest {
    pub fn rows(&self) -> u64 {
        self.tables.iter().map(|table| table.rows).sum()
    }
}

impl Repository {
    /// The manifest of a backup that may not be committed.
    pub async fn find(&self, backup: &str) -> Result<Option<Manifest>, StoreError> {
        let name = self.name(backup, KIND);
        let Some(object) = get(&self.store, &name).await? else {
            return Ok(None);
        };
        let json = self.open(&name, without_header(&name, KIND, &object)?)?;
        serde_json::from_slice(&json).map_err(|_| damaged(&name, "cannot be parsed"))
    }

    /// The manifest of a backup that was committed.
    pub async fn manifest(&self, backup: &str) -> Result<Manifest, StoreError> {
        match self.find(backup).await? {
            Some(manifest) => Ok(manifest),
            None => Err(missing(&self.store, &self.name(backup, KIND)).await),
        }
    }

    /// Commits a backup unless another attempt has, and returns the manifest that counts.
    pub async fn commit(&self, backup: &str, manifest: &Manifest) -> Result<Manifest, StoreError> {
        let name = self.name(backup, KIND);
        let sealed = self.seal(&name, &serde_json::to_vec(manifest).map_err(other)?)?;
        create(&self.store, &name, [header(KIND).into_bytes(), sealed].concat()).await?;
        self.manifest(backup).await
    }

    /// Deletes the parts that other attempts left of a committed backup.
    pub async fn tidy(&self, backup: &str, committed: &Manifest) -> Result<(), StoreError> {
        for attempt in folders(&self.store, &format!("{ROOT}/{}/{backup}", self.tenant)).await? {
            if attempt != committed.parts.attempt {
                delete_folder(&self.store, &self.name(backup, &attempt)).await?;
            }
        }
        Ok(())
    }
}
