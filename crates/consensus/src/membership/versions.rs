//! Tracks which release each node runs, and which cluster versions the node supports. Each node reports both when it
//! responds to the leader's status message. The leader forwards the reports to the other nodes in its next status
//! message.
//!
//! The reports are never written to the Raft log. The log holds only the command that raises the cluster version.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::cluster::version::{self, Versions};
use reeve_domain::{Command, NodeId, Refusal, State};
use reeve_proto::internal::v1 as wire;
use tokio::time::Instant;

use crate::Consensus;
use crate::mutant::Mutant;
use crate::release;
use crate::runtime::time;

/// A report counts as recent for this long. After that, the node may be running another release.
const LATELY: Duration = Duration::from_secs(2);
/// How long a proposal waits for the next change while the cluster version is not supported.
const RAISE_TIMEOUT: Duration = Duration::from_secs(3);

/// The release that a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeVersion {
    /// The program's version. Empty if the node did not report it.
    pub version: String,
    /// The cluster versions that the node supports.
    pub known: Versions,
    /// The age of the node's latest report.
    pub silence: Duration,
}

#[derive(Clone, Debug)]
struct VersionReport {
    version: String,
    known: Versions,
    at: Instant,
}

/// The latest version report of each peer.
#[derive(Clone, Default)]
pub(crate) struct PeerVersions(Arc<Mutex<BTreeMap<u64, VersionReport>>>);

impl PeerVersions {
    /// Records a peer's response to the leader. `at` is when the leader sent its request.
    pub(crate) fn record_response(&self, node: u64, answer: &wire::LeadResponse, at: Instant) {
        let known = Versions { min: answer.version_min, max: answer.version_max };
        let version = answer.program.clone();
        self.keep(node, VersionReport { version, known, at });
    }

    /// Merges the reports that the leader forwarded at `at`, and forgets nodes that State does not list.
    pub(crate) fn merge_known(&self, all: Vec<wire::Known>, state: &State, at: Instant) {
        let on_the_roll = |one: &wire::Known| state.nodes.contains_key(&NodeId(one.node));
        self.0.lock().retain(|id, _| state.nodes.contains_key(&NodeId(*id)));
        for one in all.into_iter().filter(on_the_roll) {
            let known = Versions { min: one.version_min, max: one.version_max };
            let silence = Duration::from_millis(one.silence_ms.into());
            let Some(at) = at.checked_sub(silence) else {
                continue;
            };
            let version = one.program;
            self.keep(one.node, VersionReport { version, known, at });
        }
    }

    /// Keeps the newest report, since reports can arrive out of order.
    fn keep(&self, node: u64, report: VersionReport) {
        let mut all = self.0.lock();
        if all.get(&node).is_none_or(|last| last.at <= report.at) {
            all.insert(node, report);
        }
    }
}

impl Consensus {
    /// The releases of the nodes listed in State, as far as this node knows.
    pub fn versions(&self) -> BTreeMap<u64, NodeVersion> {
        let reports = self.programs().0.lock().clone();
        let published = self.published();
        let own =
            NodeVersion { version: release::program(), known: release::known(), silence: Duration::ZERO };
        let others = reports
            .into_iter()
            .filter(|(id, _)| published.state.nodes.contains_key(&NodeId(*id)))
            .map(|(id, reports)| {
                let silence = time::now().saturating_duration_since(reports.at);
                let (version, known) = (reports.version, reports.known);
                (id, NodeVersion { version, known, silence })
            });
        others.chain([(self.node_id(), own)]).collect()
    }

    /// For each node that has reported recently, the cluster versions that the node supports.
    pub fn recent_versions(&self) -> BTreeMap<NodeId, Versions> {
        if Mutant::RaiseUnchecked.is_injected() {
            let roll = self.published().state.nodes.clone();
            return roll.keys().map(|id| (*id, release::known())).collect();
        }
        let lately = |program: &NodeVersion| program.silence <= LATELY;
        let all = self.versions().into_iter().filter(|(_, program)| lately(program));
        all.map(|(id, program)| (NodeId(id), program.known)).collect()
    }

    /// The recent reports, for the leader's status message.
    pub(crate) fn versions_to_send(&self) -> Vec<wire::Known> {
        let all = self.versions().into_iter().filter(|(_, program)| program.silence <= LATELY);
        all.map(|(node, program)| wire::Known {
            node,
            version_min: program.known.min,
            version_max: program.known.max,
            program: program.version,
            silence_ms: program.silence.as_millis() as u32,
        })
        .collect()
    }

    /// Refuses a command that needs a later cluster version.
    /// The refusal names the nodes that prevent the cluster from moving to that version.
    pub(crate) fn check_version(&self, state: &State, command: &Command) -> Result<(), Refusal> {
        if Mutant::SkipVersionGate.is_injected() || state.cluster.id.is_empty() {
            return Ok(());
        }
        let checked = version::check_supported(state, command).and_then(|()| version::check(state, command));
        checked.map_err(|refusal| match refusal {
            Refusal::ClusterVersionTooLow { command, needs, is, .. } => {
                Refusal::ClusterVersionTooLow { behind: self.behind(state, needs), command, needs, is }
            }
            other => other,
        })
    }

    /// Waits briefly if the command is refused only because this node started on the data of an older release, or is
    /// replaying such data. The version then usually rises within a second or two.
    pub(crate) async fn wait_for_supported_version(&self, command: &Command, deadline: Instant) {
        let too_low_at = || {
            let published = self.published();
            let state = &published.state;
            let is_too_low =
                !state.cluster.id.is_empty() && version::check_supported(state, command).is_err();
            is_too_low.then_some(state.revision)
        };
        while let Some(revision) = too_low_at() {
            let changed = self.wait_for_revision(revision.next());
            if time::timeout_at(deadline.min(time::now() + RAISE_TIMEOUT), changed).await.is_err() {
                return;
            }
        }
    }

    /// Stops this node if another node runs a release that it cannot work with. The other nodes then go on without it,
    /// and never get a leader that refuses every change.
    pub fn stop_if_a_peer_is_too_old(&self) {
        if let Err(why) = check_peers(self.published().state.cluster.version, &self.versions()) {
            self.0.fatal.raise(&why);
        }
    }

    fn behind(&self, state: &State, needs: u32) -> String {
        let versions = self.versions();
        let behind = state.nodes.keys().filter_map(|id| match versions.get(&id.0) {
            Some(program) if program.known.max >= needs => None,
            Some(program) => Some(format!("node {id} runs {}", program.version)),
            None => Some(format!("node {id} has not reported its version")),
        });
        let behind: Vec<String> = behind.collect();
        match behind.is_empty() {
            true => String::new(),
            false => format!(" ({})", behind.join(", ")),
        }
    }
}

/// At a supported cluster version nothing is checked, because a node that is too old then stops by itself.
fn check_peers(cluster_version: u32, nodes: &BTreeMap<u64, NodeVersion>) -> Result<(), String> {
    let is_checked = |node: &NodeVersion| cluster_version < version::SUPPORTED && node.silence <= LATELY;
    let mut checked = nodes.iter().filter(|(_, node)| is_checked(node));
    checked.try_for_each(|(id, node)| version::check_release(&format!("node {id}"), &node.version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_domain::machine::state::Node;

    fn known(program: &str, silence_ms: u32) -> Vec<wire::Known> {
        vec![wire::Known { node: 2, version_min: 1, version_max: 1, program: program.to_owned(), silence_ms }]
    }

    fn roll() -> State {
        let node = Node {
            id: NodeId(2),
            api: String::new(),
            peer: String::new(),
            joined: Default::default(),
            successor: None,
        };
        State { nodes: [(NodeId(2), node)].into_iter().collect(), ..State::default() }
    }

    #[test]
    fn a_node_stops_beside_a_running_node_that_is_older_than_the_last_release() {
        let check = |cluster_version, release: &str, silence| {
            let node = NodeVersion { version: release.to_owned(), known: Versions::default(), silence };
            check_peers(cluster_version, &[(2, node)].into())
        };
        let why = check(version::RELEASE_0_3, "0.3.0", Duration::ZERO).unwrap_err();
        assert!(why.starts_with("node 2 runs release 0.3.0") && why.ends_with("to 0.4 first"), "{why}");
        assert_eq!(check(version::RELEASE_0_3, "0.4.0", Duration::ZERO), Ok(()));
        assert_eq!(check(version::RELEASE_0_3, "0.3.0", LATELY * 2), Ok(()), "it may be upgraded by now");
        assert_eq!(check(version::SUPPORTED, "0.3.0", Duration::ZERO), Ok(()), "the old node stops");
    }

    #[test]
    fn a_forwarded_report_keeps_its_original_age() {
        let (programs, now) = (PeerVersions::default(), Instant::now());
        let later = now + Duration::from_secs(10);
        let ago = |ms| later - Duration::from_millis(ms);
        let recorded = |programs: &PeerVersions| {
            let all = programs.0.lock();
            all.get(&2).map(|report| (report.version.clone(), report.at))
        };
        programs.merge_known(known("0.2", 300), &roll(), ago(100));
        assert_eq!(recorded(&programs), Some(("0.2".to_owned(), ago(400))));
        programs.merge_known(known("0.1", 0), &roll(), ago(500));
        assert_eq!(recorded(&programs), Some(("0.2".to_owned(), ago(400))), "an older report is ignored");
        programs.merge_known(known("0.3", 0), &roll(), ago(300));
        assert_eq!(recorded(&programs), Some(("0.3".to_owned(), ago(300))));
        programs.merge_known(known("0.4", 0), &State::default(), ago(0));
        assert_eq!(recorded(&programs), None, "the node was removed");
    }
}
