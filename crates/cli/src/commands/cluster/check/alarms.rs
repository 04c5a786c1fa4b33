//! Finds the cluster's problems in the status that its nodes report, and suggests a fix for each problem. The
//! checks that compare several nodes are here, and the others in [`registry`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use reeve_client::v1;
use reeve_describe::registry::{self, length};
use reeve_describe::{Finding, Tone};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::nodes::CLOCK_SKEW_MAX_MS;
use serde::Serialize;

use crate::commands::cluster::node_status::ClusterView;

pub const CLOCK_SKEW_MAX: Duration = Duration::from_millis(CLOCK_SKEW_MAX_MS);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// For information. Only `cluster check` shows it.
    Note,
    Warning,
    Failure,
}

impl Level {
    /// Returns a check's result: the name of the most severe level in `found`, or `ok` if `found` is empty.
    pub fn result(found: impl Iterator<Item = Level>) -> &'static str {
        match found.max() {
            None => "ok",
            Some(Level::Note) => "note",
            Some(Level::Warning) => "warning",
            Some(Level::Failure) => "failure",
        }
    }
}

impl From<Tone> for Level {
    fn from(tone: Tone) -> Level {
        match tone {
            Tone::Bad => Level::Failure,
            Tone::Warning => Level::Warning,
            Tone::Neutral | Tone::Good | Tone::Busy => Level::Note,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alarm {
    pub level: Level,
    /// A stable identifier for scripts.
    pub kind: &'static str,
    /// The affected node, or 0 if the alarm concerns the entire cluster.
    pub node_id: u64,
    pub what: String,
    pub fix: String,
}

impl Alarm {
    pub fn of(kind: &'static str, node_id: u64, finding: Finding) -> Alarm {
        let Finding { tone, what, fix } = finding;
        Alarm { level: tone.into(), kind, node_id, what: what.to_string(), fix: fix.to_string() }
    }
}

impl From<registry::Alarm> for Alarm {
    fn from(alarm: registry::Alarm) -> Alarm {
        Alarm::of(alarm.kind, alarm.node_id, alarm.finding)
    }
}

/// All alarms, most severe first.
pub fn alarms(picture: &ClusterView) -> Vec<Alarm> {
    let mut found = AlarmList(super::expiry::alarms(&picture.holders, picture.now));
    found.0.extend_from_slice(&picture.group_alarms);
    found.0.extend_from_slice(&picture.key_alarms);
    found.group(picture);
    found.alike(picture);
    for node in &picture.best.nodes {
        found.node(picture, node);
    }
    found.0.sort_by_key(|alarm| (std::cmp::Reverse(alarm.level), alarm.node_id));
    found.0
}

/// The number of voters that respond and have free disk space.
pub fn healthy(picture: &ClusterView) -> usize {
    let is_well = |node: &&v1::Node| picture.stats(node.id).is_some_and(|stats| !stats.disk_full);
    picture.voters().filter(is_well).count()
}

struct AlarmList(Vec<Alarm>);

impl AlarmList {
    fn add(&mut self, level: Level, kind: &'static str, node_id: u64, what: String, fix: impl Into<String>) {
        let what = match node_id {
            0 => what,
            id => format!("node {id} {what}"),
        };
        self.0.push(Alarm { level, kind, node_id, what, fix: fix.into() });
    }

    /// Checks the leader, the quorum, the registry's backups and past divergence.
    fn group(&mut self, picture: &ClusterView) {
        let (voters, well) = (picture.voters().count(), healthy(picture));
        let quorum = voters / 2 + 1;
        if picture.leader().is_none() {
            let what = "there is no leader, so writes are unavailable".to_owned();
            let fix = "start the nodes that are down; if they are permanently lost, see docs/guides/recover-registry.md";
            self.add(Level::Failure, "no_leader", 0, what, fix);
        }
        if picture.unchecked_voters() > 0 {
            let what = format!(
                "{} of {voters} voters were not checked: this machine does not reach the nodes' own addresses",
                picture.unchecked_voters()
            );
            self.add(
                Level::Note,
                "nodes_unchecked",
                0,
                what,
                "run this command inside the cluster's network",
            );
        } else if well < quorum {
            let what = format!("{well} of {voters} voters are healthy, and {quorum} are needed");
            self.add(
                Level::Failure,
                "quorum_lost",
                0,
                what,
                "start the other voters, or free space on their disks",
            );
        } else if well == quorum && voters > 2 {
            let what = format!("{well} of {voters} voters are healthy: one more failure stops all writes");
            self.add(Level::Warning, "quorum_at_edge", 0, what, "restore the other nodes, or replace them");
        } else if voters < 3 {
            let what = format!("{voters} voters cannot tolerate a node failure");
            self.add(Level::Note, "quorum_at_edge", 0, what, "add nodes with `reeve host invite node`");
        }
        if voters > 2 && voters.is_multiple_of(2) {
            let what = format!("{voters} voters tolerate no more failures than {} do", voters - 1);
            self.add(Level::Note, "even_voters", 0, what, "add or remove one voter");
        }
        let responses = picture.answers.values().flatten();
        let all: Vec<&v1::Vitals> = responses.filter_map(|response| response.vitals.as_ref()).collect();
        let best = picture.best.vitals.clone().unwrap_or_default();
        self.0.extend(registry::of_cluster(&all, &best, picture.now).into_iter().map(Alarm::from));
    }

    /// Checks that the nodes have the same version, and the same state hash at the same revision.
    fn alike(&mut self, picture: &ClusterView) {
        let mut versions = BTreeSet::new();
        let mut hashes: BTreeMap<u64, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
        for (id, answer) in &picture.answers {
            let Ok(response) = answer else { continue };
            versions.extend(response.vitals.as_ref().map(|stats| stats.program_version.as_str()));
            let revision = response.freshness.as_ref().map_or(0, |freshness| freshness.revision);
            if !response.state_hash.is_empty() {
                let same = hashes.entry(revision).or_default();
                same.entry(&response.state_hash).or_default().push(*id);
            }
        }
        if versions.len() > 1 {
            let all = versions.into_iter().collect::<Vec<_>>().join(", ");
            let what = format!("nodes run different versions: {all}");
            self.add(Level::Warning, "mixed_versions", 0, what, "finish the upgrade, one node at a time");
        }
        for (revision, same) in hashes.iter().filter(|(_, same)| same.len() > 1) {
            let groups = same.values().map(|ids| format!("{ids:?}")).collect::<Vec<_>>();
            let what = format!("nodes differ at revision {revision}: {}", groups.join(" and "));
            let fix = format!(
                "keep a copy of the differing node's folder, remove the node and join it again; {}",
                Kind::RegistryStateDiverged.runbook_path()
            );
            self.add(Level::Failure, "diverged", 0, what, fix);
        }
    }

    fn node(&mut self, picture: &ClusterView, node: &v1::Node) {
        let (id, stats, now) = (node.id, picture.stats(node.id), picture.now);
        if let Some(Err(why)) = picture.answers.get(&id) {
            let what = format!("does not answer at {}: {why}", node.api_address);
            self.add(Level::Failure, "unreachable", id, what, "start it, or check the network");
        }
        self.0.extend(registry::of_node(node, stats, picture.lag(node), now).into_iter().map(Alarm::from));
        let Some(theirs) = stats.and_then(|stats| SystemTime::try_from(stats.now?).ok()) else { return };
        let skew = theirs.duration_since(now).unwrap_or_else(|earlier| earlier.duration());
        if skew > CLOCK_SKEW_MAX {
            let what = format!("has a clock that differs by {} from this machine's", length(skew));
            self.add(Level::Warning, "clock_skew", id, what, "synchronize both clocks with NTP");
        }
    }
}
