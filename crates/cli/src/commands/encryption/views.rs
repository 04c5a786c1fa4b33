//! Output for encryption at rest.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, Show, col, pairs, plain, table, time, to_the_second, wide};

#[derive(Debug, Serialize)]
pub struct Encryption {
    members: Vec<Member>,
    regions: Vec<String>,
    tenants: Vec<String>,
    tenant_count: u32,
}

#[derive(Debug, Serialize)]
struct Member {
    name: String,
    group: String,
    status: String,
    required: bool,
    held_back: bool,
    data: Folder,
    wal: Folder,
    scratch: Folder,
    attestation: Option<Attestation>,
}

#[derive(Debug, Serialize)]
struct Folder {
    status: String,
    detail: String,
}

#[derive(Debug, Serialize)]
struct Attestation {
    actor: String,
    time: String,
    evidence: String,
}

fn status(status: v1::EncryptionStatus) -> String {
    plain(status.as_str_name(), "ENCRYPTION_STATUS_")
}

impl From<v1::Encryption> for Encryption {
    fn from(fleet: v1::Encryption) -> Encryption {
        Encryption {
            members: fleet.members.into_iter().map(Member::from).collect(),
            regions: fleet.regions,
            tenants: fleet.tenants,
            tenant_count: fleet.tenant_count,
        }
    }
}

impl From<v1::encryption::Member> for Member {
    fn from(member: v1::encryption::Member) -> Member {
        let folder = |folder: Option<v1::encryption_report::Folder>| match folder {
            Some(folder) => Folder { status: status(folder.status()), detail: folder.detail },
            None => Folder {
                status: status(v1::EncryptionStatus::NotChecked),
                detail: "its agent has not reported it".to_owned(),
            },
        };
        let (own, report) = (status(member.status()), member.report.unwrap_or_default());
        Member {
            name: member.name,
            group: member.group,
            status: own,
            required: member.required,
            held_back: member.held_back,
            data: folder(report.data),
            wal: folder(report.wal),
            scratch: folder(report.scratch),
            attestation: member.attestation.map(|made| Attestation {
                actor: made.actor,
                time: time(made.create_time),
                evidence: made.evidence,
            }),
        }
    }
}

impl Member {
    fn row(&self) -> Vec<String> {
        let words = |status: &str| status.replace(['_', '-'], " ");
        let required = match (self.required, self.held_back) {
            (_, true) => "yes; gets no data yet",
            (true, _) => "yes",
            _ => "no",
        };
        let mut details = vec![self.data.detail.as_str(), &self.wal.detail, &self.scratch.detail];
        details.dedup();
        let attested = self.attestation.as_ref();
        let attested = attested
            .map(|made| format!("{} at {}: {}", made.actor, to_the_second(&made.time), made.evidence));
        vec![
            self.name.clone(),
            self.group.clone(),
            words(&self.status),
            required.to_owned(),
            words(&self.data.status),
            words(&self.wal.status),
            words(&self.scratch.status),
            details.join("; "),
            attested.unwrap_or_default(),
        ]
    }
}

impl Show for Encryption {
    fn page(&self) -> Page {
        let columns = ["MEMBER", "GROUP", "STATUS", "REQUIRED", "DATA", "WAL", "SCRATCH"].map(col);
        let columns = columns.into_iter().chain([wide("DETAIL"), wide("ATTESTED BY")]);
        let listed = |names: &[String]| {
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        let tenants = match self.tenant_count as usize > self.tenants.len() {
            true => format!("{}, of {} in all", listed(&self.tenants), self.tenant_count),
            false => listed(&self.tenants),
        };
        let required =
            pairs([("required by regions", listed(&self.regions)), ("required by tenants", tenants)]);
        table(columns, self.members.iter().map(Member::row)).and(required)
    }
}
