//! Uses the nodes' disk health to decide what the leader does: continue, transfer leadership, or refuse writes.

use std::collections::BTreeMap;

use super::DiskHealth;

/// What the leader should do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Go,
    /// Transfer leadership to this node, whose disk is healthy.
    HandOver(u64),
    /// Refuse writes. Lists the voters whose disks are full.
    Refuse(Vec<u64>),
}

/// A leader with a full or slow disk transfers leadership to the healthy voter whose log is most up to date.
///
/// If no other voter is healthy, the node remains the leader. It refuses writes if its disk is full, but accepts them
/// if its disk is only slow.
pub(super) fn decide(
    me: (u64, DiskHealth),
    others: &BTreeMap<u64, DiskHealth>,
    voters: &[u64],
    matched: &BTreeMap<u64, u64>,
) -> Decision {
    let (me, own) = me;
    // If a node has not reported its disk health yet, assume that its disk is not full.
    let of = |id: u64| match id == me {
        true => own,
        false => others.get(&id).copied().unwrap_or_default(),
    };
    let full: Vec<u64> = voters.iter().copied().filter(|id| of(*id).full).collect();
    let majority = voters.len() / 2 + 1;
    if voters.len() - full.len() < majority {
        return Decision::Refuse(full);
    }
    if !own.full && !own.slow {
        return Decision::Go;
    }
    let fit = |id: &u64| *id != me && others.get(id).is_some_and(|health| *health == DiskHealth::default());
    let target =
        voters.iter().copied().filter(fit).filter_map(|id| matched.get(&id).map(|at| (*at, id))).max();
    match target {
        Some((_, target)) => Decision::HandOver(target),
        None if own.full => Decision::Refuse(full),
        None => Decision::Go,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: DiskHealth = DiskHealth { full: false, slow: false };
    const FULL: DiskHealth = DiskHealth { full: true, ..WELL };
    const SLOW: DiskHealth = DiskHealth { slow: true, ..WELL };

    fn decision_for(own: DiskHealth, others: &[(u64, DiskHealth)]) -> Decision {
        let matched = BTreeMap::from([(2, 90), (3, 100)]);
        decide((1, own), &others.iter().copied().collect(), &[1, 2, 3], &matched)
    }

    #[test]
    fn a_full_or_slow_leader_transfers_to_the_best_healthy_voter() {
        for own in [FULL, SLOW] {
            assert_eq!(decision_for(own, &[(2, WELL), (3, WELL)]), Decision::HandOver(3));
            assert_eq!(decision_for(own, &[(2, WELL), (3, SLOW)]), Decision::HandOver(2));
        }
        assert_eq!(decision_for(WELL, &[(2, WELL), (3, WELL)]), Decision::Go);
    }

    #[test]
    fn no_leader_transfer_to_an_equally_unhealthy_node() {
        assert_eq!(decision_for(SLOW, &[(2, SLOW), (3, SLOW)]), Decision::Go);
        assert_eq!(decision_for(SLOW, &[]), Decision::Go, "no peer has reported");
        assert_eq!(decision_for(FULL, &[(2, SLOW), (3, SLOW)]), Decision::Refuse(vec![1]));
    }

    #[test]
    fn writes_are_refused_unless_a_majority_has_free_space() {
        assert_eq!(decision_for(WELL, &[(2, WELL), (3, FULL)]), Decision::Go);
        assert_eq!(decision_for(WELL, &[(2, FULL), (3, FULL)]), Decision::Refuse(vec![2, 3]));
        assert_eq!(decision_for(FULL, &[(2, FULL), (3, WELL)]), Decision::Refuse(vec![1, 2]));
        let sole_voter = decide((1, FULL), &BTreeMap::new(), &[1], &BTreeMap::new());
        assert_eq!(sole_voter, Decision::Refuse(vec![1]));
    }
}
