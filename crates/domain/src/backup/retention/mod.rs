//! Decides which of a tenant's backups are kept, and why.

pub mod expire;
pub mod remove;
pub mod shortened;

use super::{Backup, Catalog, DAY_MS, Kind, Policy, Status, deleted, policy};
use crate::cluster::version;
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::relocation::move_back;

/// Why a backup is kept. If several reasons apply, the longest-lasting reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptAs {
    Hold,
    Yearly,
    Monthly,
    Weekly,
    Daily,
    /// The backup was taken for a move, and the tenant can still be moved back.
    Move,
    /// The tenant's database is damaged, so later backups may be damaged too.
    Damage,
    /// This is the tenant's last verified backup. If the tenant has no verified backup, this reason applies to all its
    /// backups.
    Latest,
}

impl KeptAs {
    /// The reason's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            KeptAs::Hold => "hold",
            KeptAs::Yearly => "yearly",
            KeptAs::Monthly => "monthly",
            KeptAs::Weekly => "weekly",
            KeptAs::Daily => "daily",
            KeptAs::Move => "move",
            KeptAs::Damage => "damage",
            KeptAs::Latest => "latest",
        }
    }
}

/// Each of a tenant's backups, oldest first, with the reason to keep it. The reason is `None` for an expired backup.
pub fn review<'a>(state: &'a State, tenant: &TenantId, now: Stamp) -> Vec<(&'a Backup, Option<KeptAs>)> {
    let Some(catalog) = state.backups.get(tenant) else {
        return Vec::new();
    };
    let all = |reason| catalog.backups.iter().map(|backup| (backup, reason)).collect();
    if policy::is_held(state, tenant) {
        return all(Some(KeptAs::Hold));
    }
    if deleted::undelete_until(state, tenant).is_some_and(|until| now >= until) {
        return all(None);
    }
    let mut reviewed = by_policy(catalog, &policy::of(state, tenant), now);
    if state.cluster.version >= version::RELEASE_0_2
        && let Some((_, source)) = move_back::source(state, tenant)
    {
        for (_, reason) in reviewed.iter_mut().filter(|(backup, _)| backup.at == source.at) {
            reason.get_or_insert(KeptAs::Move);
        }
    }
    if crate::group::integrity::guard::is_damaged(state, tenant) {
        for (_, reason) in reviewed.iter_mut().filter(|(b, _)| b.status != Status::Expiring) {
            reason.get_or_insert(KeptAs::Damage);
        }
    }
    reviewed
}

fn by_policy<'a>(catalog: &'a Catalog, policy: &Policy, now: Stamp) -> Vec<(&'a Backup, Option<KeptAs>)> {
    let latest = catalog.latest();
    let current = periods(now);
    let classes =
        [(KeptAs::Yearly, policy.yearly), (KeptAs::Monthly, policy.monthly), (KeptAs::Weekly, policy.weekly)];
    // The first backup of each week, month or year is kept even if it is damaged, because someone may still repair
    // the store. If that backup is damaged, the period's first verified backup is kept as well.
    let (mut previous, mut previous_verified) = (None, None);
    let reason = |backup: &'a Backup| {
        if backup.status == Status::Expiring {
            return (backup, None);
        }
        let is_latest = latest.is_none_or(|latest| latest.at == backup.at);
        if backup.kind == Kind::PointInTime {
            let is_recent = now.millis_since(backup.verified) < DAY_MS;
            return (backup, is_recent.then_some(KeptAs::Daily).or(is_latest.then_some(KeptAs::Latest)));
        }
        let own = periods(backup.data_time);
        let before = previous.replace(own);
        let before = match backup.status {
            Status::Verified => previous_verified.replace(own),
            _ => before,
        };
        let periodic = classes.iter().enumerate().find(|(class, (_, count))| {
            let is_first = before.is_none_or(|before: [u64; 3]| before[*class] != own[*class]);
            is_first && *count > 0 && current[*class].saturating_sub(own[*class]) <= u64::from(*count)
        });
        let is_recent = now.millis_since(backup.data_time) < u64::from(policy.daily) * DAY_MS;
        let reason = periodic
            .map(|(_, (reason, _))| *reason)
            .or(is_recent.then_some(KeptAs::Daily))
            .or(is_latest.then_some(KeptAs::Latest));
        (backup, reason)
    };
    catalog.backups.iter().map(reason).collect()
}

/// The sequence numbers of the year, the month and the week (from Monday) that contain `at`, in UTC.
fn periods(at: Stamp) -> [u64; 3] {
    let (year, month, _) = at.date();
    // 1 January 1970 was a Thursday.
    [year, year * 12 + month - 1, (at.0 / DAY_MS + 3) / 7]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_follow_the_calendar() {
        let of_day = |day: u64| periods(Stamp(day * DAY_MS));
        assert_eq!(of_day(0), [1970, 1970 * 12, 0]);
        // Sunday 31 December 2023, Monday 1 January, 29 February and 1 March 2024.
        assert_eq!(of_day(19_722), [2023, 2023 * 12 + 11, 2_817]);
        assert_eq!(of_day(19_723), [2024, 2024 * 12, 2_818]);
        assert_eq!(of_day(19_782)[1], 2024 * 12 + 1);
        assert_eq!(of_day(19_783)[1], 2024 * 12 + 2);
    }
}
