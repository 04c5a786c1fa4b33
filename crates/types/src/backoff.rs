//! Exponential backoff: a pause that doubles after each attempt, up to a limit.

/// `first`, doubled this many times, but at most `longest`, in any unit.
///
/// The state machine computes stored times from this, so the result must never change.
pub fn doubled(first: u64, longest: u64, doublings: u32) -> u64 {
    first.saturating_mul(2_u64.saturating_pow(doublings)).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_is_exact_for_any_number_of_doublings() {
        let pauses = [0, 1, 4, 5, 6, 32, 64, u32::MAX].map(|doublings| doubled(250, 8_000, doublings));
        assert_eq!(pauses, [250, 500, 4_000, 8_000, 8_000, 8_000, 8_000, 8_000]);
        assert_eq!(doubled(60_000, 1_000, 0), 1_000, "the limit also applies to the first pause");
    }
}
