//! Makes the first node of a new cluster from a backup. Writes the node's folder and certificate, and a certificate
//! for the admin.
//!
//! ```text
//! out/         root.key                                     the key provider's file, as it was given
//! out/admin/   admin.crt admin.key root.crt
//! out/n<id>/   node.crt node.key.pem root.crt data/{owner.json, node.key, snapshots, wal, archive}
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use reeve_convert::time;
use reeve_domain::State;
use reeve_domain::cluster::registry_restore::{self as domain_restore, RestoreDecision, RestoredState};
use reeve_pki::{KeyRequest, Kind, SpiffeId, Usage};
use reeve_storage::files;
use rustls_pki_types::ServerName;
use serde::Serialize;

use super::agent_records::{AgentRecords, RejectedRecord, audit_keys, testimony};
use super::check::BackupContents;
use super::store::lookup::is_meant;
use super::{BackupError, Header, check, open};
use crate::archive::{Archive, Change};
use crate::authority::issue_offline;
use crate::keys::{self, KeyProvider, KeyRing, open_or_make, saved};
use crate::node::ArchiveCipher;
use reeve_consensus::mutant::Mutant;
use reeve_consensus::plant;
use reeve_consensus::release;

/// The inputs of a restore.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    pub file: PathBuf,
    /// The file's expected SHA-256, if it is known.
    pub sum: Option<String>,
    pub root_key: PathBuf,
    /// The folder to create. It must not exist.
    pub out: PathBuf,
    pub api_address: String,
    pub peer_address: String,
    /// The name of the new cluster's admin.
    pub admin: String,
    /// A folder with the records that agents exported.
    pub records: Option<PathBuf>,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RestoreReport {
    pub cluster: String,
    /// The id of the new cluster.
    pub cluster_id: String,
    pub node_id: u64,
    /// The new cluster's first revision.
    pub revision: u64,
    /// The backup's revision.
    pub from_revision: u64,
    pub from_cluster_id: String,
    pub saved_ms: u64,
    pub tenants: u64,
    pub records: u64,
    /// The number of unfinished operations, which the new cluster resumes.
    pub open_operations: u64,
    pub admin: String,
    /// The result of merging agents' records, if any were given.
    #[serde(rename = "heard")]
    pub merge: Option<MergeReport>,
}

/// The result of merging agents' records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MergeReport {
    pub files: u64,
    pub records: u64,
    pub verdicts: Vec<MergeVerdict>,
    pub refused: Vec<RejectedRecord>,
    /// The number of tenants in the backup that the agents' records do not cover. A tenant is counted only if no
    /// record mentions the tenant and no agent of its group supplied any records.
    #[serde(rename = "unsaid")]
    pub without_records: u64,
}

/// What the merge did with one tenant or group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MergeVerdict {
    pub subject: String,
    pub name: String,
    pub fate: String,
    pub why: Vec<String>,
    pub sources: Vec<String>,
}

impl MergeVerdict {
    fn of(verdict: &RestoreDecision) -> MergeVerdict {
        let source = |(agent, revision): &(_, _)| format!("agent {agent} at revision {revision}");
        MergeVerdict {
            subject: verdict.subject.to_string(),
            name: verdict.name.clone(),
            fate: verdict.fate.as_str().to_owned(),
            why: verdict.clashes.iter().map(ToString::to_string).collect(),
            sources: verdict.sources.iter().map(source).collect(),
        }
    }
}

/// Creates the new node's folder. After a failure, the folder's contents are unusable.
pub async fn restore(order: &RestoreOptions) -> Result<RestoreReport, BackupError> {
    let root = KeyRing::read(&order.root_key)?;
    let backup = OpenedBackup::read(&order.file, order.sum.as_deref(), &root)?;
    let report = create_node(order, &root, backup).await?;
    let key = std::fs::read(&order.root_key).map_err(|error| BackupError::file(&order.root_key, error))?;
    files::write(&order.out.join("root.key"), &key)?;
    Ok(report)
}

/// A backup that was verified and decrypted.
pub(super) struct OpenedBackup {
    pub(super) inside: BackupContents,
    pub(super) state: State,
    sum: String,
}

impl OpenedBackup {
    /// `sum` is the file's expected SHA-256, if it is known.
    pub(super) fn read(file: &Path, sum: Option<&str>, root: &KeyRing) -> Result<OpenedBackup, BackupError> {
        let (report, state) = check(open(file)?, Some(root), &mut |_| Ok(()))?;
        is_meant(sum, &report)?;
        match (report.inside, state) {
            (Some(inside), Some(state)) => Ok(OpenedBackup { inside, state, sum: report.sum }),
            _ => Err(BackupError::Odd("it is empty".to_owned())),
        }
    }
}

/// Creates the folders of the new node and of the admin. `backup` must have been read from `order.file`, but the
/// caller may have changed `backup.state` since.
pub(super) async fn create_node(
    order: &RestoreOptions,
    root: &KeyRing,
    backup: OpenedBackup,
) -> Result<RestoreReport, BackupError> {
    if order.out.exists() {
        return Err(BackupError::file(&order.out, "it already exists; name another folder"));
    }
    let hosts = hosts([("--api", &order.api_address), ("--peer", &order.peer_address)])?;
    let OpenedBackup { inside, mut state, sum } = backup;
    let header = inside.header;
    release::check(state.cluster.version).map_err(BackupError::Odd)?;
    let admin = SpiffeId::new(&header.cluster, Kind::Person(order.admin.clone()));
    let admin = admin.map_err(|error| BackupError::Argument {
        flag: "--admin",
        why: format!("{:?} is not a valid name: {error}", order.admin),
    })?;
    let testimony = match &order.records {
        Some(folder) => testimony(folder, &state)?,
        None => AgentRecords::default(),
    };
    let ring = keys::restore::open_newest(root, &state, &testimony.statements)?;
    let restored = restore_state(&mut state, &header, &sum, &admin, order, root, &testimony)?;
    keys::restore::finish(root, &mut state, ring)?;

    let node_id = restored.node.0;
    let node_dir = order.out.join(format!("n{node_id}"));
    let data_dir = node_dir.join("data");
    std::fs::create_dir_all(&data_dir).map_err(|error| BackupError::file(&data_dir, error))?;
    if let Some(ring) = &state.keys.ring {
        saved::write(&data_dir, saved::ACTIVE, ring)?;
    }
    let sealer = open_or_make(&data_dir, &header.cluster, root)?;
    fill_archive(&data_dir, &sealer, &state, &restored, order, root)?;
    plant(&data_dir, &header.cluster, node_id, &order.peer_address, sealer, &state).await?;

    let node = SpiffeId::new(&header.cluster, Kind::Node(node_id));
    let node = node.map_err(|error| BackupError::Odd(error.to_string()))?;
    certify(root, &state, &node, Usage::Node { hosts }, &node_dir, ["node.crt", "node.key.pem"])?;
    let admin_dir = order.out.join("admin");
    certify(root, &state, &admin, Usage::Client, &admin_dir, ["admin.crt", "admin.key"])?;
    Ok(RestoreReport {
        cluster: header.cluster,
        cluster_id: state.cluster.id.clone(),
        node_id,
        revision: state.revision.0,
        from_revision: header.revision,
        from_cluster_id: header.cluster_id,
        saved_ms: header.saved_ms,
        tenants: state.tenants.len() as u64,
        records: inside.records + 1 + restored.verdicts.len() as u64,
        open_operations: (state.open.len() + state.queued.len()) as u64,
        admin: admin.to_string(),
        merge: order.records.as_ref().map(|_| MergeReport {
            files: testimony.files,
            records: testimony.statements.len() as u64,
            verdicts: restored.verdicts.iter().map(|(verdict, _)| MergeVerdict::of(verdict)).collect(),
            refused: testimony.refused,
            without_records: restored.without_records,
        }),
    })
}

fn restore_state(
    state: &mut State,
    header: &Header,
    sum: &str,
    admin: &SpiffeId,
    order: &RestoreOptions,
    root: &KeyRing,
    testimony: &AgentRecords,
) -> Result<RestoredState, BackupError> {
    let (before, revision_bumps) = (state.revision, state.revision_bumps.clone());
    let command = domain_restore::Restore {
        cluster_id: uuid::Uuid::new_v4().to_string(),
        api_address: order.api_address.clone(),
        peer_address: order.peer_address.clone(),
        admin: admin.to_string(),
        salt: rand::random(),
        reason: format!(
            "revision {} of cluster {}, saved {} ms after 1970 by node {}, snapshot {sum}; {admin} is admin; {} records of agents, {} refused",
            header.revision,
            header.cluster_id,
            header.saved_ms,
            header.node,
            testimony.statements.len(),
            testimony.refused.len()
        ),
        agent_records: testimony.statements.clone(),
        audit_keys: audit_keys(&testimony.statements, root)?,
        seed: rand::random(),
    };
    let now = time::now();
    let mut restored =
        domain_restore::restore(state, now, command).map_err(|error| BackupError::Odd(error.to_string()))?;
    if Mutant::RestoreWithoutBump.is_injected() {
        (state.revision, state.revision_bumps) = (before.next(), revision_bumps);
        restored.applied.revision = state.revision;
        restored.verdicts.clear();
    }
    Ok(restored)
}

/// Writes the backup's changes to the new archive, followed by the changes that the restore itself made. Then flushes
/// the archive.
fn fill_archive(
    data_dir: &Path,
    sealer: &reeve_storage::envelope::EnvelopeKey,
    state: &State,
    restored: &RestoredState,
    order: &RestoreOptions,
    root: &KeyRing,
) -> Result<(), BackupError> {
    let cipher = Arc::new(ArchiveCipher::new(sealer.clone()));
    let archive = Archive::open(data_dir.join("archive"), cipher)?;
    archive.reach(state)?;
    check(open(&order.file)?, Some(root), &mut |change| Ok(archive.write(change)?))?;
    let merged = restored.verdicts.iter().map(|(_, applied)| applied);
    for change in std::iter::once(&restored.applied).chain(merged).filter_map(Change::of) {
        archive.write(change)?;
    }
    archive.flush_durable()?;
    match archive.gap()? {
        None => Ok(()),
        Some((from, to)) => {
            Err(BackupError::Odd(format!("revisions {from} to {to} are missing from the new archive")))
        }
    }
}

fn certify(
    root: &dyn KeyProvider,
    state: &State,
    who: &SpiffeId,
    usage: Usage,
    dir: &Path,
    [cert, key]: [&str; 2],
) -> Result<(), BackupError> {
    let refused = |why: String| BackupError::Odd(format!("certificate of {who}: {why}"));
    let request = KeyRequest::generate().map_err(|error| refused(error.to_string()))?;
    let ttl = reeve_pki::ca::default_ttl(who.kind());
    let chain = issue_offline(root, state, &request.csr_pem, who, usage, ttl)
        .map_err(|error| refused(error.to_string()))?;
    files::write(&dir.join(key), request.key_pem.as_bytes())?;
    files::write(&dir.join(cert), chain.as_bytes())?;
    files::write(&dir.join("root.crt"), state.cluster.root_ca_pem.as_bytes())?;
    Ok(())
}

/// The hosts of the advertised addresses, for the node's certificate. Each address is paired with the name of its
/// command-line flag, for error messages.
fn hosts(addresses: [(&'static str, &String); 2]) -> Result<Vec<String>, BackupError> {
    let mut hosts = Vec::new();
    for (flag, address) in addresses {
        let is_host = |host: &&str| ServerName::try_from(*host).is_ok();
        let split = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let host = split.map(|(host, _)| host.trim_start_matches('[').trim_end_matches(']')).filter(is_host);
        let why = || format!("{address:?} is not HOST:PORT, such as n1.example:7400");
        let host = host.ok_or_else(|| BackupError::Argument { flag, why: why() })?.to_owned();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    Ok(hosts)
}
