//! Converts reports, attestations and requirements of encryption at rest.

use reeve_domain::State;
use reeve_domain::group::encryption::{self, Folder, Report, Status};
use reeve_domain::group::external::features::{self, Feature};

use super::text::plain;
use super::time::timestamp;
use reeve_proto::v1::{self, EncryptionStatus, encryption_report};

const DETAIL_CHARS_MAX: usize = 200;
const TENANTS_MAX: usize = 1_000;

/// The encryption status of every member, and the regions and tenants that require encryption.
pub fn fleet(state: &State) -> v1::Encryption {
    let mut members = Vec::new();
    for group in state.groups.values() {
        let required = encryption::is_required_of(state, group);
        let providers = features::lacks(state, &group.name, Feature::EncryptionAtRest).then(providers_disks);
        members.extend(group.members.iter().map(|member| v1::encryption::Member {
            name: member.name.to_string(),
            group: group.name.to_string(),
            status: match encryption::status(state, member) {
                Status::Encrypted if state.is_silent(&member.name) => EncryptionStatus::NotChecked,
                known => status(known),
            } as i32,
            report: providers.as_ref().or(member.facts.encryption.as_ref()).map(report),
            attestation: state.encryption.attestations.get(&member.name).map(|made| {
                v1::encryption::Attestation {
                    actor: made.actor.clone(),
                    create_time: Some(timestamp(made.at)),
                    evidence: made.evidence.clone(),
                }
            }),
            required,
            held_back: encryption::is_held_back(state, group, &member.name),
        }));
    }
    let tenants = state.encryption.tenants.iter().filter_map(|id| state.tenants.get(id));
    let mut tenants: Vec<String> = tenants.map(|tenant| tenant.slug.to_string()).collect();
    let tenant_count = u32::try_from(tenants.len()).unwrap_or(u32::MAX);
    tenants.sort();
    tenants.truncate(TENANTS_MAX);
    v1::Encryption {
        members,
        regions: state.encryption.regions.iter().map(ToString::to_string).collect(),
        tenants,
        tenant_count,
    }
}

fn providers_disks() -> Report {
    let folder = Folder {
        status: Status::NotChecked,
        detail: "disk encryption is the provider's responsibility".to_owned(),
    };
    Report { data: folder.clone(), wal: folder.clone(), scratch: folder }
}

/// An agent's report.
pub fn report(from: &Report) -> v1::EncryptionReport {
    let folder = |from: &Folder| encryption_report::Folder {
        status: status(from.status) as i32,
        detail: from.detail.clone(),
    };
    v1::EncryptionReport {
        data: Some(folder(&from.data)),
        wal: Some(folder(&from.wal)),
        scratch: Some(folder(&from.scratch)),
    }
}

/// Reads an agent's report. Any status other than `Encrypted` or `NotEncrypted` is read as `NotChecked`.
pub(super) fn report_from_wire(wire: &v1::EncryptionReport) -> Report {
    let folder = |wire: &Option<encryption_report::Folder>| {
        let wire = wire.clone().unwrap_or_default();
        Folder {
            status: match wire.status() {
                EncryptionStatus::Encrypted => Status::Encrypted,
                EncryptionStatus::NotEncrypted => Status::NotEncrypted,
                _ => Status::NotChecked,
            },
            detail: plain(&wire.detail).chars().take(DETAIL_CHARS_MAX).collect(),
        }
    };
    Report { data: folder(&wire.data), wal: folder(&wire.wal), scratch: folder(&wire.scratch) }
}

fn status(from: Status) -> EncryptionStatus {
    match from {
        Status::NotEncrypted => EncryptionStatus::NotEncrypted,
        Status::NotChecked => EncryptionStatus::NotChecked,
        Status::Attested => EncryptionStatus::Attested,
        Status::Encrypted => EncryptionStatus::Encrypted,
    }
}
