//! Reads what a compliance report needs from the audit log.

use std::collections::BTreeMap;

use reeve_domain::audit::{self, RecordFields};
use reeve_domain::compliance::access::{self, AccessLog};
use reeve_domain::{Stamp, State, TenantId};

use crate::archive::{Archive, ArchiveError};

/// Records read at once.
const CHUNK: u64 = 512;
/// The most records of one tenant that a report reads.
const RECORDS_MAX: u64 = 200_000;
/// In a larger fleet, clones are not looked for.
const TENANTS_MAX: usize = 50_000;

/// What the first records of the chains say.
#[derive(Debug, Default)]
pub(super) struct Origins {
    /// When the cluster was created.
    pub founded: Option<Stamp>,
    /// The clones of each tenant, with the records that created them. `None`: some chains were not read.
    clones: Option<BTreeMap<TenantId, Vec<(TenantId, RecordFields)>>>,
}

impl Origins {
    /// A tenant's clones. Those made since `since` are counted in `access`, because its own chain does not have them.
    pub(super) fn clones_of(
        &self,
        tenant: &TenantId,
        since: Stamp,
        access: &mut AccessLog,
    ) -> Option<Vec<TenantId>> {
        let clones = self.clones.as_ref()?.get(tenant).map_or(&[][..], Vec::as_slice);
        for (_, record) in clones.iter().filter(|(_, record)| record.stamp >= since) {
            access.add(record);
        }
        Some(clones.iter().map(|(clone, _)| clone.clone()).collect())
    }
}

/// Reads the first record of the fleet, of each tenant, and of each one that was deleted since `since`.
pub(super) fn origins(archive: &Archive, state: &State, since: Stamp) -> Result<Origins, ArchiveError> {
    let first = |shard: &str| -> Result<Option<RecordFields>, ArchiveError> {
        let record = archive
            .records(shard, 1, 1)?
            .pop()
            .filter(|record| record.sequence == 1);
        Ok(record.and_then(|record| audit::decode(&record.canonical).ok()))
    };
    let mut origins = Origins {
        founded: first("fleet")?.map(|record| record.stamp),
        clones: None,
    };
    if state.tenants.len() > TENANTS_MAX {
        return Ok(origins);
    }
    let deleted = state.tombstones.iter().filter(|(_, at)| **at >= since);
    let mut clones: BTreeMap<TenantId, Vec<_>> = BTreeMap::new();
    for id in state.tenants.keys().chain(deleted.map(|(id, _)| id)) {
        if !state.heads.contains_key(id.as_str()) {
            continue;
        }
        let Some(record) = first(id.as_str())? else {
            return Ok(origins);
        };
        if let Some(original) = access::original_of(&record) {
            clones.entry(original).or_default().push((id.clone(), record));
        }
    }
    origins.clones = Some(clones);
    Ok(origins)
}

/// Reads a tenant's chain backwards until `since`.
pub(super) fn access(
    archive: &Archive,
    state: &State,
    tenant: &TenantId,
    since: Stamp,
) -> Result<AccessLog, ArchiveError> {
    let head = state.heads.get(tenant.as_str()).map_or(0, |head| head.sequence);
    let (mut log, mut last) = (AccessLog::default(), head);
    while last > 0 {
        if head - last >= RECORDS_MAX {
            log.incomplete = Some(format!(
                "only its newest {RECORDS_MAX} records were read; choose a shorter period"
            ));
            break;
        }
        let count = CHUNK.min(last);
        let records = archive.records(tenant.as_str(), last - count + 1, count as usize)?;
        let readable = records
            .iter()
            .filter_map(|record| audit::decode(&record.canonical).ok());
        let records: Vec<_> = readable.filter(|record| record.sequence <= last).collect();
        for record in records.iter().filter(|record| record.stamp >= since) {
            // A clone's first record is access to its original.
            if access::original_of(record).is_none() {
                log.add(record);
            }
        }
        if (records.len() as u64) < count {
            log.incomplete = Some("this node lacks some of its audit records".to_owned());
            break;
        }
        if records.first().is_some_and(|oldest| oldest.stamp < since) {
            break;
        }
        last -= count;
    }
    if log.incomplete.is_none() {
        log.incomplete = access::missing_history(state, tenant, since);
    }
    Ok(log)
}
