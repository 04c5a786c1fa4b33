//! Reads the records that agents exported, for use in a restore of the registry. A record is accepted only if a
//! registry node of this cluster signed it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use reeve_convert::signed_record::{Error, RecordExport, RecordVerifier, SignedRecord, read};
use reeve_domain::cluster::agent_record::{Statement, StatementBody};
use reeve_domain::secret::Sealed;
use reeve_domain::{Revision, State, TenantId};
use serde::Serialize;

use super::BackupError;
use crate::authority::seal_new_key;
use crate::keys::KeyProvider;
use reeve_consensus::mutant::Mutant;

/// The maximum number of record files in one folder.
const FILES_MAX: usize = 10_000;
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The extension of record files.
const EXTENSION: &str = "records";

/// The records read from a folder.
#[derive(Debug, Default)]
pub struct AgentRecords {
    pub files: u64,
    pub statements: Vec<Statement>,
    pub refused: Vec<RejectedRecord>,
}

/// A record that failed verification, or a file that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RejectedRecord {
    pub file: String,
    /// The record's subject, which is unverified. Empty if the record cannot be read.
    pub subject: String,
    pub revision: u64,
    pub why: String,
}

/// Reads each file that ends in `.records`.
pub fn testimony(folder: &Path, state: &State) -> Result<AgentRecords, BackupError> {
    let verifier = RecordVerifier::new(&state.cluster.name, &state.cluster.root_ca_pem)
        .and_then(|verifier| verifier.with_retired(&state.ca.retired_roots_pem, state.ca.roots_changed.0))
        .map_err(|error| BackupError::Odd(format!("its root certificate: {error}")))?;
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(|error| BackupError::file(folder, error))? {
        let path = entry.map_err(|error| BackupError::file(folder, error))?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            files.push(path);
        }
    }
    files.sort();
    if files.is_empty() || files.len() > FILES_MAX {
        let why = format!("it has {} .{EXTENSION} files; 1 to {FILES_MAX} are allowed", files.len());
        return Err(BackupError::file(folder, why));
    }
    let mut testimony = AgentRecords { files: files.len() as u64, ..AgentRecords::default() };
    for path in files {
        hear(&path, state, &verifier, &mut testimony)?;
    }
    Ok(testimony)
}

fn hear(
    path: &Path,
    state: &State,
    verifier: &RecordVerifier,
    testimony: &mut AgentRecords,
) -> Result<(), BackupError> {
    let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let length = fs::metadata(path).map_err(|error| BackupError::file(path, error))?.len();
    if length > FILE_BYTES_MAX {
        return Err(BackupError::file(path, "it is too large to be an agent's records"));
    }
    let bytes = fs::read(path).map_err(|error| BackupError::file(path, error))?;
    let export = match RecordExport::from_bytes(&bytes) {
        Ok(export) => export,
        Err(error) => {
            testimony.refused.push(RejectedRecord {
                file,
                subject: String::new(),
                revision: 0,
                why: error.to_string(),
            });
            return Ok(());
        }
    };
    for signed in &export.records {
        match believe(verifier, state, signed) {
            Ok(statement) => testimony.statements.push(statement),
            Err(why) => testimony.refused.push(refused(&file, signed, why)),
        }
    }
    Ok(())
}

/// Returns the statement in a record, if a node of this cluster signed the record. Fails if that node had already been
/// removed at the statement's revision.
fn believe(verifier: &RecordVerifier, state: &State, signed: &SignedRecord) -> Result<Statement, String> {
    if Mutant::RestoreTakesUnsigned.is_injected() {
        return read(signed).map_err(|error| error.to_string());
    }
    let (statement, node) = verifier.open_stored(signed).map_err(|error: Error| error.to_string())?;
    let principal = format!("spiffe://{}/node/{node}", state.cluster.name);
    match state.principals.get(&principal) {
        // A removed node's signature does not count for revisions after its removal.
        Some(known) if known.revoked && statement.revision > known.modified => {
            Err(format!("it was signed by node {node}, which was removed at revision {}", known.modified))
        }
        _ => Ok(statement),
    }
}

fn refused(file: &str, signed: &SignedRecord, why: String) -> RejectedRecord {
    let statement = read(signed).ok();
    RejectedRecord {
        file: file.to_owned(),
        subject: statement.as_ref().map(|statement| statement.body.subject().to_string()).unwrap_or_default(),
        revision: statement.map_or(Revision(0), |statement| statement.revision).0,
        why,
    }
}

/// Generates new audit keys for tenants that are restored from agents' records. The old keys cannot be taken from the
/// records, because agents never receive audit keys.
pub fn audit_keys(
    statements: &[Statement],
    root: &dyn KeyProvider,
) -> Result<BTreeMap<TenantId, Sealed>, BackupError> {
    let mut keys = BTreeMap::new();
    for statement in statements {
        if let StatementBody::Hosts(hosted) = &statement.body
            && !keys.contains_key(&hosted.id)
        {
            let key = seal_new_key(root, &format!("audit_key/{}", hosted.id))?;
            keys.insert(hosted.id.clone(), key);
        }
    }
    Ok(keys)
}
