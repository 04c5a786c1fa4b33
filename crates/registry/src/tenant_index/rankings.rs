//! Keeps recent rankings of the tenants by load, so that all pages of a listing use the same order as the first page.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use reeve_domain::TenantId;
use reeve_domain::monitoring::top_tenants::By;

/// New listings reuse a ranking for this long. The ranking is still fresh enough, because agents report their load
/// only every five seconds.
const SHARED_FOR: Duration = Duration::from_secs(2);
/// A ranking is forgotten when no page has used it for this long.
const KEPT_FOR: Duration = Duration::from_secs(15 * 60);
/// The maximum number of tenant ids in all rankings together. The least recently used ranking is evicted first.
const IDS_MAX: usize = 2_000_000;

/// All tenants at one moment, the highest load first.
pub(crate) struct Ranking {
    /// Identifies the ranking in page tokens. The id is random, so that a token from an earlier leader matches none of
    /// a new leader's rankings.
    pub id: u64,
    pub tenants: Vec<TenantId>,
    by: By,
    made: Instant,
}

/// Each ranking with the time of its last use, the least recently used first.
#[derive(Default)]
pub(crate) struct Rankings(Mutex<Vec<(Instant, Arc<Ranking>)>>);

impl Rankings {
    /// The ranking for the first page of a listing. Reuses a ranking that is younger than `SHARED_FOR`, or else calls
    /// `rank` to make a new ranking.
    pub(crate) fn current(&self, by: By, now: Instant, rank: impl FnOnce() -> Vec<TenantId>) -> Arc<Ranking> {
        let is_recent = |ranking: &Ranking| ranking.by == by && now.duration_since(ranking.made) < SHARED_FOR;
        if let Some(recent) = self.find(now, is_recent) {
            return recent;
        }
        let ranking = Arc::new(Ranking { id: rand::random(), tenants: rank(), by, made: now });
        let mut kept = self.0.lock();
        let mut ids: usize = kept.iter().map(|(_, kept)| kept.tenants.len()).sum();
        while !kept.is_empty() && ids + ranking.tenants.len() > IDS_MAX {
            ids -= kept.remove(0).1.tenants.len();
        }
        kept.push((now, ranking.clone()));
        ranking
    }

    /// The ranking that a page token names, if it is still kept.
    pub(crate) fn get(&self, id: u64, now: Instant) -> Option<Arc<Ranking>> {
        self.find(now, |ranking| ranking.id == id)
    }

    fn find(&self, now: Instant, is_wanted: impl Fn(&Ranking) -> bool) -> Option<Arc<Ranking>> {
        let mut kept = self.0.lock();
        kept.retain(|(used, _)| now.duration_since(*used) < KEPT_FOR);
        let position = kept.iter().position(|(_, ranking)| is_wanted(ranking))?;
        let (_, ranking) = kept.remove(position);
        kept.push((now, ranking.clone()));
        Some(ranking)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(count: usize) -> Vec<TenantId> {
        vec![TenantId::parse("t_0123456789ab").unwrap(); count]
    }

    #[test]
    fn a_ranking_is_shared_briefly_and_kept_while_pages_use_it() {
        let (rankings, start) = (Rankings::default(), Instant::now());
        let first = rankings.current(By::Size, start, || ids(1)).id;
        assert_eq!(rankings.current(By::Size, start, Vec::new).id, first);
        assert_ne!(rankings.current(By::QueryTime, start, Vec::new).id, first);
        let second = rankings.current(By::Size, start + SHARED_FOR, || ids(2)).id;
        assert_ne!(second, first);

        assert_eq!(rankings.get(first, start + KEPT_FOR / 2).unwrap().tenants.len(), 1);
        let later = start + KEPT_FOR + SHARED_FOR;
        assert!(rankings.get(first, later).is_some() && rankings.get(second, later).is_none());
    }

    #[test]
    fn the_least_recently_used_ranking_is_evicted() {
        let (rankings, now) = (Rankings::default(), Instant::now());
        let used = rankings.current(By::Size, now, || ids(1)).id;
        let unused = rankings.current(By::Io, now, || ids(1)).id;
        assert!(rankings.get(used, now).is_some());
        rankings.current(By::QueryTime, now, || ids(IDS_MAX - 1));
        assert!(rankings.get(used, now).is_some() && rankings.get(unused, now).is_none());
    }
}
