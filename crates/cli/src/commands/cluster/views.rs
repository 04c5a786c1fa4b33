//! Output for the registry's nodes and quorum.

use std::num::NonZeroUsize;

use reeve_describe::registry;
use serde::Serialize;

use super::check::alarms::{Alarm, Level, alarms, healthy};
use super::node_status::ClusterView;
use crate::output::{
    Freshness, Page, Show, ago_ms, bytes, col, lines, pairs, plain, spare, table, time, wide,
};

#[derive(Debug, Serialize)]
pub struct Cluster {
    pub cluster: String,
    pub cluster_id: String,
    pub cluster_version: u32,
    /// 0 if there is no leader.
    pub leader_id: u64,
    pub term: u64,
    pub applied_index: u64,
    pub tenants: u64,
    pub state_hash: String,
    pub quorum: Quorum,
    pub nodes: Vec<Node>,
    pub alarms: Vec<Alarm>,
    pub freshness: Freshness,
}

#[derive(Debug, Serialize)]
pub struct Quorum {
    pub voters: usize,
    /// Voters that respond and have free disk space.
    pub healthy: usize,
    pub needed: usize,
    /// How many more voters can fail without losing the quorum.
    pub spare: usize,
    /// Voters that this machine has no route to. They are not counted as healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<NonZeroUsize>,
}

#[derive(Debug, Serialize)]
pub struct Node {
    pub id: u64,
    pub role: String,
    pub api_address: String,
    pub peer_address: String,
    /// The index of the last log entry that was replicated to this node, according to the leader.
    pub matched_index: u64,
    pub last_heard_ms: Option<u64>,
    pub lag_entries: Option<u64>,
    /// Why the node did not respond. If this is set, the node's own status is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<String>,
    #[serde(flatten)]
    pub own: Option<NodeStatus>,
}

/// A node's own status.
#[derive(Debug, Serialize)]
pub struct NodeStatus {
    pub applied_index: u64,
    pub revision: u64,
    pub staleness_ms: Option<u64>,
    pub disk: &'static str,
    pub disk_free_bytes: u64,
    pub disk_total_bytes: u64,
    pub fsync_p99_us: Option<u64>,
    pub log_bytes: u64,
    pub snapshots_bytes: u64,
    pub archive_bytes: u64,
    pub archive_whole: bool,
    pub program_version: String,
    pub loops: Vec<Loop>,
}

/// One of a node's background loops.
#[derive(Debug, Serialize)]
pub struct Loop {
    pub name: String,
    /// Empty before its first round.
    pub last_run_time: String,
    pub failures: u64,
}

impl From<&ClusterView> for Cluster {
    fn from(picture: &ClusterView) -> Cluster {
        let best = &picture.best;
        let (voters, healthy) = (picture.voters().count(), healthy(picture));
        let needed = voters / 2 + 1;
        let unchecked = NonZeroUsize::new(picture.unchecked_voters());
        Cluster {
            cluster: best.cluster.clone(),
            cluster_id: best.cluster_id.clone(),
            cluster_version: best.cluster_version,
            leader_id: picture.leader().unwrap_or(0),
            term: best.term,
            applied_index: best.applied_index,
            tenants: best.tenants,
            state_hash: best.state_hash.clone(),
            quorum: Quorum { voters, healthy, needed, spare: healthy.saturating_sub(needed), unchecked },
            nodes: best.nodes.iter().map(|node| Node::of(picture, node)).collect(),
            alarms: alarms(picture).into_iter().filter(|alarm| alarm.level > Level::Note).collect(),
            freshness: Freshness::of(best.freshness),
        }
    }
}

impl Node {
    fn of(picture: &ClusterView, node: &reeve_client::v1::Node) -> Node {
        Node {
            id: node.id,
            role: registry::role(node, picture.leader()).words.to_string(),
            api_address: node.api_address.clone(),
            peer_address: node.peer_address.clone(),
            matched_index: node.matched_index,
            last_heard_ms: node.last_heard.map(ago_ms),
            lag_entries: picture.lag(node),
            unreachable: picture.answers.get(&node.id).and_then(|answer| answer.clone().err()),
            own: NodeStatus::of(picture, node.id),
        }
    }
}

impl NodeStatus {
    fn of(picture: &ClusterView, id: u64) -> Option<NodeStatus> {
        let response = picture.response(id)?;
        let stats = response.vitals.clone().unwrap_or_default();
        let freshness = Freshness::of(response.freshness);
        let micros =
            |span: prost_types::Duration| span.seconds as u64 * 1_000_000 + span.nanos as u64 / 1_000;
        let loop_of = |one: reeve_client::v1::vitals::Loop| Loop {
            name: one.name,
            last_run_time: time(one.last_run_time),
            failures: one.failures,
        };
        Some(NodeStatus {
            applied_index: response.applied_index,
            revision: freshness.revision,
            staleness_ms: freshness.staleness_ms,
            disk: match (stats.disk_full, stats.disk_slow) {
                (true, _) => "full",
                (false, true) => "slow",
                (false, false) => "ok",
            },
            disk_free_bytes: stats.disk_free_bytes,
            disk_total_bytes: stats.disk_total_bytes,
            fsync_p99_us: stats.fsync_p99.map(micros),
            log_bytes: stats.log_bytes,
            snapshots_bytes: stats.snapshots_bytes,
            archive_bytes: stats.archive_bytes,
            archive_whole: stats.archive_whole,
            program_version: stats.program_version,
            loops: stats.loops.into_iter().map(loop_of).collect(),
        })
    }

    fn row(&self) -> [String; 9] {
        [
            self.disk.to_owned(),
            bytes(self.disk_free_bytes),
            self.fsync_p99_us.map(|us| format!("{:.1} ms", us as f64 / 1_000.0)).unwrap_or_default(),
            bytes(self.log_bytes),
            if self.archive_whole { "complete" } else { "incomplete" }.to_owned(),
            self.program_version.clone(),
            bytes(self.disk_total_bytes),
            bytes(self.snapshots_bytes),
            bytes(self.archive_bytes),
        ]
    }
}

impl Show for Cluster {
    fn page(&self) -> Page {
        let tables = self.group().and(self.disks());
        self.about().and(tables).and(alarms_page(&self.alarms))
    }
}

impl Cluster {
    fn about(&self) -> Page {
        let leader = match self.leader_id {
            0 => format!("none, last term {}", self.term),
            id => format!("node {id}, term {}", self.term),
        };
        let at = format!("index {}, revision {}", self.applied_index, self.freshness.revision);
        pairs([
            ("cluster", self.cluster.clone()),
            ("id", self.cluster_id.clone()),
            ("version", self.cluster_version.to_string()),
            ("leader", leader),
            ("quorum", self.quorum.description()),
            ("applied", at),
            ("tenants", self.tenants.to_string()),
            ("reported by", format!("node {}", self.freshness.node_id)),
        ])
    }

    /// The table of Raft state. Disks have a separate table, so that neither table is wider than a terminal.
    fn group(&self) -> Page {
        let ms = |ms: Option<u64>| ms.map(|ms| format!("{ms} ms")).unwrap_or_default();
        let row = |node: &Node| {
            let own = node.own.as_ref();
            let stale = match (own, own.and_then(|own| own.staleness_ms)) {
                (None, _) if node.unreachable.is_none() => "not checked".to_owned(),
                (None, _) => "no answer".to_owned(),
                (Some(_), None) => "unknown".to_owned(),
                (Some(_), stale) => ms(stale),
            };
            vec![
                node.id.to_string(),
                node.role.clone(),
                node.api_address.clone(),
                node.lag_entries.map(|lag| lag.to_string()).unwrap_or_default(),
                ms(node.last_heard_ms),
                own.map(|own| own.applied_index.to_string()).unwrap_or_default(),
                stale,
                node.peer_address.clone(),
                own.map(|own| own.revision.to_string()).unwrap_or_default(),
                node.unreachable.clone().unwrap_or_default(),
            ]
        };
        table(
            [
                col("NODE"),
                col("ROLE"),
                col("API"),
                col("LAG"),
                spare("SEEN"),
                col("APPLIED"),
                col("STALE"),
                wide("PEER"),
                wide("REVISION"),
                wide("ERROR"),
            ],
            self.nodes.iter().map(row),
        )
    }

    fn disks(&self) -> Page {
        let row = |node: &Node| {
            let own = node.own.as_ref().map(NodeStatus::row).unwrap_or_default();
            [vec![node.id.to_string()], own.to_vec()].concat()
        };
        table(
            [
                col("NODE"),
                col("DISK"),
                col("FREE"),
                col("FSYNC P99"),
                spare("LOG"),
                col("ARCHIVE"),
                col("VERSION"),
                wide("TOTAL"),
                wide("SNAPSHOTS"),
                wide("ARCHIVED"),
            ],
            self.nodes.iter().map(row),
        )
    }
}

impl Quorum {
    fn description(&self) -> String {
        let Quorum { voters, healthy, needed, spare, unchecked } = self;
        if let Some(unchecked) = unchecked {
            return format!("{unchecked} of {voters} voters were not checked from this machine");
        }
        match healthy < needed {
            true => format!("lost: {healthy} of {voters} voters, {needed} are needed"),
            false => format!("{healthy} of {voters} voters, tolerates the loss of {spare}"),
        }
    }
}

fn alarms_page(alarms: &[Alarm]) -> Page {
    if alarms.is_empty() {
        return "no alarms".into();
    }
    let line = |alarm: &Alarm| format!("\n! {}\n  {}", alarm.what, alarm.fix);
    Page::sentences(format!("ALARMS{}", alarms.iter().map(line).collect::<String>()))
}

/// The list of members, without each node's own status.
#[derive(Debug, Serialize)]
pub struct Members {
    pub nodes: Vec<Member>,
}

#[derive(Debug, Serialize)]
pub struct Member {
    pub id: u64,
    pub role: String,
    pub api_address: String,
    pub peer_address: String,
}

impl From<reeve_client::v1::GetClusterResponse> for Members {
    fn from(cluster: reeve_client::v1::GetClusterResponse) -> Members {
        let member = |node: reeve_client::v1::Node| Member {
            id: node.id,
            role: plain(node.role().as_str_name(), "ROLE_"),
            api_address: node.api_address,
            peer_address: node.peer_address,
        };
        Members { nodes: cluster.nodes.into_iter().map(member).collect() }
    }
}

impl Show for Members {
    fn page(&self) -> Page {
        let row = |node: &Member| {
            let addresses = [node.api_address.clone(), node.peer_address.clone()];
            [vec![node.id.to_string(), node.role.clone()], addresses.to_vec()].concat()
        };
        table(["NODE", "ROLE", "API", "PEER"], self.nodes.iter().map(row))
    }

    fn lines(&self) -> Vec<String> {
        lines(&self.nodes)
    }

    fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.id.to_string()).collect()
    }
}
