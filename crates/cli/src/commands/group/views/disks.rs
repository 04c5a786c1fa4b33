//! Output for the disks of a group's members.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, Show, ago_ms, bytes, col, plain, rounded_duration, table};

/// A group's output, with the usage of its disks if the registry has that data.
#[derive(Debug, Serialize)]
pub struct WithDisks<T> {
    #[serde(flatten)]
    group: T,
    disks: Vec<Disk>,
    /// Why the group gets no new tenants.
    #[serde(skip_serializing_if = "String::is_empty")]
    shortage: String,
}

#[derive(Debug, Serialize)]
struct Disk {
    member: String,
    kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    store: String,
    state: String,
    size_bytes: Option<u64>,
    free_bytes: Option<u64>,
    full_in_s: Option<u64>,
}

impl<T> WithDisks<T> {
    pub fn new(group: T, usage: v1::GetGroupUsageResponse) -> WithDisks<T> {
        let mut disks = Vec::new();
        for mut member in usage.members {
            if member.disks.is_empty() {
                member.disks.push(v1::Disk {
                    kind: v1::disk::Kind::Data.into(),
                    state: v1::disk::State::NotChecked.into(),
                    ..Default::default()
                });
            }
            disks.extend(member.disks.iter().map(|disk| Disk {
                member: member.member.clone(),
                kind: plain(disk.kind().as_str_name(), "KIND_"),
                store: disk.store.clone(),
                state: plain(disk.state().as_str_name(), "STATE_"),
                size_bytes: (disk.size_bytes > 0).then_some(disk.size_bytes),
                free_bytes: (disk.size_bytes > 0).then_some(disk.free_bytes),
                full_in_s: disk.full_in.map(|length| ago_ms(length) / 1_000),
            }));
        }
        WithDisks { group, disks, shortage: usage.shortage }
    }
}

impl<T: Show + Serialize> Show for WithDisks<T> {
    fn page(&self) -> Page {
        if self.disks.is_empty() {
            return self.group.page();
        }
        let row = |disk: &Disk| {
            vec![
                disk.member.clone(),
                format!("{} {}", disk.kind, disk.store).trim_end().to_owned(),
                disk.state.replace('_', " "),
                disk.free_bytes.map(bytes).unwrap_or_default(),
                disk.size_bytes.map(bytes).unwrap_or_default(),
                disk.full_in_s.map(|seconds| rounded_duration(seconds * 1_000)).unwrap_or_default(),
            ]
        };
        let head = ["MEMBER", "DISK", "STATE", "FREE", "SIZE", "FULL IN"].map(col);
        let mut disks = table(head, self.disks.iter().map(row));
        if !self.shortage.is_empty() {
            disks = disks.over(format!("The group gets no new tenants: it {}.", self.shortage));
        }
        self.group.page().and(disks)
    }
}
