//! How many tenants an agent probes and checks in each round, and how long a result stays valid.

/// How long the result of a login probe, or of a round of isolation checks, stays valid.
pub const PROVED_MS: u64 = 180_000;
/// How long the result of an isolation check inside a database stays valid. These checks are slow, so this is longer
/// than `PROVED_MS`.
pub const AUDITED_MS: u64 = 1_200_000;
/// Limits the cost of a round. The work of one round grows with the number of tenants, up to this many tenants. Beyond
/// that, each round stays the same size, and covering all tenants takes more rounds.
const RENEWED_MAX: usize = 1_000;
/// A safety margin: a cycle through all tenants is planned to finish this long before the results expire. The margin
/// equals the longest interval between two rounds.
const LATE_MS: u64 = 60_000;

/// How many tenants each round must cover, so that every result is renewed before it expires.
pub fn due(tenants: usize, every_ms: u64, proof_ms: u64) -> usize {
    let rounds = proof_ms.saturating_sub(LATE_MS) / every_ms.max(1);
    tenants.min(RENEWED_MAX).div_ceil(rounds.max(1) as usize)
}

/// How long a result stays valid on an instance with this many tenants. That is `proof_ms` for up to 1,000 tenants,
/// twice as long for up to 2,000, and so on.
pub(crate) fn counts_for_ms(proof_ms: u64, tenants: usize) -> u64 {
    proof_ms * tenants.div_ceil(RENEWED_MAX).max(1) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_renewed_before_they_expire_and_rounds_stay_bounded() {
        for proof_ms in [PROVED_MS, AUDITED_MS] {
            for every_ms in (1..=60).map(|s| s * 1_000) {
                let most = due(RENEWED_MAX, every_ms, proof_ms);
                for tenants in (1..=2_100).chain([5_000, 20_000]) {
                    let many = due(tenants, every_ms, proof_ms);
                    assert!((1..=most).contains(&many), "{many} of {tenants}");
                    let cycle_ms = tenants.div_ceil(many) as u64 * every_ms;
                    // In the worst case, a result is read one round after its cycle has ended.
                    let (age_ms, counts_ms) = (cycle_ms + every_ms, counts_for_ms(proof_ms, tenants));
                    assert!(
                        age_ms <= counts_ms,
                        "{tenants} tenants, a round every {every_ms} ms: {age_ms} ms old, but valid for {counts_ms} ms"
                    );
                }
            }
        }
        assert_eq!(counts_for_ms(PROVED_MS, 1_000), PROVED_MS, "the validity grows only above 1,000 tenants");
        assert_eq!(due(1_000, 10_000, PROVED_MS), 84);
    }
}
