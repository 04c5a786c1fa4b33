//! How many tenants an agent probes and checks in each round, and how long a result stays valid.

/// A try, and a round of the audit, older than this prove nothing any more.
pub const PROVED_MS: u64 = 180_000;
/// Nor does a look of the audit into a database: these take longer.
pub const AUDITED_MS: u64 = 1_200_000;
/// Up to so many tenants a round does more the more there are. What it costs is bounded: with more, a turn takes longer.
const RENEWED_MAX: usize = 1_000;
/// A turn may end so much later than it should: there is no longer time between two rounds.
const LATE_MS: u64 = 60_000;

/// How many have their turn in each round, at least, so that everybody's proof is renewed while it counts.
pub fn due(tenants: usize, every_ms: u64, proof_ms: u64) -> usize {
    let rounds = proof_ms.saturating_sub(LATE_MS) / every_ms.max(1);
    tenants.min(RENEWED_MAX).div_ceil(rounds.max(1) as usize)
}

/// How long a proof counts where so many have their turn: as long again for every further thousand.
pub(crate) fn counts_for_ms(proof_ms: u64, tenants: usize) -> u64 {
    proof_ms * tenants.div_ceil(RENEWED_MAX).max(1) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_proof_is_renewed_while_it_counts_and_a_round_does_no_more_than_for_a_thousand() {
        for proof_ms in [PROVED_MS, AUDITED_MS] {
            for every_ms in (1..=60).map(|s| s * 1_000) {
                let most = due(RENEWED_MAX, every_ms, proof_ms);
                for tenants in (1..=2_100).chain([5_000, 20_000]) {
                    let many = due(tenants, every_ms, proof_ms);
                    assert!((1..=most).contains(&many), "{many} of {tenants}");
                    let cycle_ms = tenants.div_ceil(many) as u64 * every_ms;
                    // The next round may be just over when it is asked.
                    let (age_ms, counts_ms) = (cycle_ms + every_ms, counts_for_ms(proof_ms, tenants));
                    assert!(
                        age_ms <= counts_ms,
                        "{tenants} tenants, a round every {every_ms} ms: {age_ms} ms old, and {counts_ms} count"
                    );
                }
            }
        }
        assert_eq!(counts_for_ms(PROVED_MS, 1_000), PROVED_MS, "nobody waits longer before");
        assert_eq!(due(1_000, 10_000, PROVED_MS), 84);
    }
}
