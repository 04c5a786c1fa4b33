//! Picks a few tenants at a time in round-robin order, while tenants are added and removed.

use std::collections::BTreeSet;

use reeve_domain::TenantId;

/// The tenant that was picked last.
#[derive(Debug, Default)]
pub struct RoundRobin(Option<TenantId>);

impl RoundRobin {
    /// Picks up to `many` tenants. Starts after the tenant that was picked last, and wraps around at the end.
    pub fn next(&mut self, all: &BTreeSet<TenantId>, many: usize) -> Vec<TenantId> {
        if many == 0 {
            return Vec::new();
        }
        let after = self.0.take();
        let is_behind = |id: &&TenantId| after.as_ref().is_none_or(|last| *id > last);
        let (behind, before): (Vec<_>, Vec<_>) = all.iter().partition(is_behind);
        let chosen: Vec<TenantId> = behind.into_iter().chain(before).take(many).cloned().collect();
        self.0 = chosen.last().cloned();
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(serial: u64) -> TenantId {
        TenantId::from_random(serial)
    }

    fn ids(serials: &[u64]) -> BTreeSet<TenantId> {
        serials.iter().copied().map(id).collect()
    }

    #[test]
    fn every_tenant_is_picked_while_the_set_changes() {
        let mut around = RoundRobin::default();
        let mut seen = Vec::new();
        for _ in 0..5 {
            seen.extend(around.next(&ids(&[1, 2, 3, 4, 5]), 2));
        }
        let expected: Vec<TenantId> = [1, 2, 3, 4, 5, 1, 2, 3, 4, 5].map(id).into();
        assert_eq!(seen, expected);
        assert!(around.next(&ids(&[2, 9]), 0).is_empty(), "asking for no tenants returns none");
        assert_eq!(around.next(&ids(&[2, 9]), 1), [id(9)]);
        assert_eq!(around.next(&ids(&[2]), 5), [id(2)]);
        assert!(around.next(&ids(&[]), 5).is_empty());
    }
}
