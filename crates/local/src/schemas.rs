//! Pushes a fleet's schema channels, and provides the example schemas: the copy built into the program or, for tests,
//! the one in the source tree.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use reeve_client::grpc::{Api, reason};
use reeve_client::request_id;
use reeve_client::v1::{ErrorReason, GetSchemaRequest, PushSchemaRequest, UploadSchemaChunksRequest};
use reeve_convert::schema_upload::{Packed, batches};
use reeve_schema::{Folder, Options};

use crate::system::os;

/// The channels of the example schemas. Each channel's folder is named after the channel.
pub const EXAMPLE_CHANNELS: [&str; 2] = ["ehr", "ehr-broken"];

macro_rules! embed {
    ($($path:literal,)*) => {
        &[$(($path, include_str!(concat!("../../../deploy/examples/", $path)))),*]
    };
}

const EXAMPLE_FILES: &[(&str, &str)] = embed![
    "ehr-broken/schema/V001__people.sql",
    "ehr-broken/schema/V002__encounters.sql",
    "ehr-broken/schema/V003__results.sql",
    "ehr-broken/seed/S001__departments.sql",
    "ehr-broken/versions.toml",
    "ehr/schema/V001__people.sql",
    "ehr/schema/V002__places_and_encounters.sql",
    "ehr/schema/V003__clinical_record.sql",
    "ehr/schema/V004__orders_and_results.sql",
    "ehr/schema/V005__billing.sql",
    "ehr/schema/V006__consent_audit_views.sql",
    "ehr/seed/S001__icd10.sql",
    "ehr/seed/S002__drugs.sql",
    "ehr/seed/S003__wards_departments.sql",
    "ehr/seed/S004__laboratory_procedures.sql",
    "ehr/seed/S005__allergens_vaccines_prices.sql",
    "ehr/versions.toml",
];

/// Pushes a folder without a trial. A channel that the registry has is left alone, because it may have newer versions.
pub(crate) async fn push_if_missing(api: &Api, channel: &str, dir: &Path) -> Result<()> {
    let known = GetSchemaRequest { channel: channel.to_owned(), ..Default::default() };
    match api.schemas().get_schema(known).await {
        Ok(_) => return Ok(()),
        Err(status) if reason(&status) == Some(ErrorReason::SchemaNotFound) => {}
        Err(status) => return Err(status.into()),
    }
    let (folder, mut packed) = (Folder::read(dir, &Options::default())?, Packed::default());
    let push = PushSchemaRequest {
        request_id: request_id(),
        channel: channel.to_owned(),
        layout: folder.layout.name().to_owned(),
        versions: packed.list(&folder.versions),
        repeatables: packed.list(&folder.repeatables),
        seeds: packed.list(&folder.seeds),
        ..Default::default()
    };
    for chunks in batches(packed.chunks.into_values().collect()) {
        let upload = UploadSchemaChunksRequest { request_id: request_id(), chunks, validate_only: false };
        api.schemas().upload_schema_chunks(upload).await?;
    }
    api.schemas().push_schema(push).await?;
    Ok(())
}

/// Writes the built-in examples into a fleet's folder, replacing any that were written before. Returns each channel's
/// name and folder.
pub(crate) fn write_examples(fleet_dir: &Path) -> Result<Vec<(String, PathBuf)>> {
    let dir = fleet_dir.join("builtin-schemas");
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("replacing {}", dir.display()))?;
    }
    for (path, text) in EXAMPLE_FILES {
        os::write(&dir.join(path), text)?;
    }
    Ok(EXAMPLE_CHANNELS.map(|channel| (channel.to_owned(), dir.join(channel))).into())
}

/// Finds `deploy/examples`. Searches upwards from the executable, then from the working folder, and then from this
/// crate's source folder.
pub fn examples_dir() -> Result<PathBuf> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).to_owned();
    let starts = [std::env::current_exe().ok(), std::env::current_dir().ok(), Some(sources)];
    for start in starts.iter().flatten() {
        let found =
            start.ancestors().map(|dir| dir.join("deploy/examples")).find(|dir| dir.join("ehr").is_dir());
        if let Some(found) = found {
            return Ok(found);
        }
    }
    bail!("deploy/examples was not found; run inside the workspace")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_files(path: &Path) -> usize {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| count_files(&entry.unwrap().path())).sum(),
            Err(_) => 1,
        }
    }

    #[test]
    fn writing_the_examples_replaces_old_files_with_the_complete_set() {
        let fleet = tempfile::tempdir().unwrap();
        os::write(&fleet.path().join("builtin-schemas/ehr/old.sql"), "").unwrap();
        for (channel, dir) in write_examples(fleet.path()).unwrap() {
            let original = examples_dir().unwrap().join(&channel);
            assert_eq!(count_files(&dir), count_files(&original), "{channel}");
        }
    }
}
