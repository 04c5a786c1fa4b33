//! Chooses the target of a leadership transfer.
//!
//! During a transfer, the leader stops appending and sending heartbeats. If the target cannot take over at once, the
//! cluster has no leader until the next election.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_domain::NodeId;

use crate::{Consensus, DiskHealth};

/// A voter that has not responded for this many election timeouts is not a candidate.
const SILENT_ELECTIONS_MAX: u64 = 2;

/// Picks the best candidate whose disk is not full. The map holds the last log index that each candidate has
/// replicated.
fn choose(transfer_candidates: &BTreeMap<u64, u64>, health: impl Fn(u64) -> DiskHealth) -> Option<u64> {
    let able = transfer_candidates.iter().filter(|(id, _)| !health(**id).full);
    let best = able.max_by_key(|(id, at)| (!health(**id).slow, **at));
    best.map(|(id, _)| *id)
}

impl Consensus {
    /// The voter to transfer leadership to. Voters whose disks are not slow are preferred.
    /// Among those, the voter with the most up-to-date log is chosen.
    pub fn transfer_target(&self) -> Option<u64> {
        choose(&self.transfer_candidates(), |id| self.disk().health_of(id))
    }

    /// Whether a peer's disk has free space, according to the peer's last report.
    ///
    /// Leadership is never transferred to a peer with a full disk. Such a peer cannot append the newest entries, so it
    /// would lose the election. The old leader would also stop serving reads while the transfer was being attempted.
    pub fn has_free_space(&self, node: u64) -> bool {
        !self.disk().health_of(node).full
    }

    /// The other voters, each with the last log index that it has replicated. Omits voters that are being removed or
    /// have not responded recently.
    pub(crate) fn transfer_candidates(&self) -> BTreeMap<u64, u64> {
        let timeout_ms = SILENT_ELECTIONS_MAX * self.0.settings.timing.election_max_ms;
        let (voters, published) = (self.voters(), self.published());
        let roll = &published.state.nodes;
        let mut transfer_candidates = self.group().matched;
        transfer_candidates.retain(|id, _| {
            let stays = roll.is_empty() || roll.contains_key(&NodeId(*id));
            let last_seen = self.last_seen(*id);
            stays
                && voters.contains(id)
                && last_seen.is_some_and(|ago| ago <= Duration::from_millis(timeout_ms))
        });
        transfer_candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_needs_free_space_and_is_ranked_by_disk_speed_then_log_length() {
        let transfer_candidates = BTreeMap::from([(2, 90), (3, 100), (4, 80)]);
        let chosen = |full: &[u64], slow: &[u64]| {
            choose(&transfer_candidates, |id| DiskHealth {
                full: full.contains(&id),
                slow: slow.contains(&id),
            })
        };
        assert_eq!(chosen(&[], &[]), Some(3));
        assert_eq!(chosen(&[3], &[]), Some(2));
        assert_eq!(chosen(&[3], &[2]), Some(4));
        assert_eq!(chosen(&[], &[2, 3, 4]), Some(3), "a slow node is chosen if all are slow");
        assert_eq!(chosen(&[2, 3, 4], &[]), None);
    }
}
