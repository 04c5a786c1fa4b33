//! Runs concurrent callers for many tenants. Each caller checks that its session belongs to the right tenant.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use reeve_client::{Access, Error, Fleet, Limits, Selector, stand};
use sqlx::Row;
use tokio::task::JoinSet;

use super::postgres::{PASSWORD, Server, database, role, slug};

/// The size of a load run.
#[derive(Clone, Copy, Debug)]
pub struct LoadSize {
    pub tenants: usize,
    /// The number of databases, which the tenants share.
    pub databases: usize,
    pub callers: usize,
}

/// The results of a load run.
pub struct LoadReport {
    pub served: u64,
    /// Calls that failed because no connection was available.
    pub exhausted: u64,
    pub tenants: usize,
    /// The largest number of sessions that this process had open at the same time.
    pub sessions_max: usize,
}

pub struct LoadGenerator {
    pub fleet: Fleet,
    _feed: stand::Feed,
    size: LoadSize,
}

impl LoadGenerator {
    pub fn new(server: &Server, size: LoadSize, limits: Limits) -> LoadGenerator {
        let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
        let all = (0..size.tenants).map(|number| server.tenant(number, size.databases));
        feed.list(all, 9);
        LoadGenerator { fleet, _feed: feed, size }
    }

    /// Runs `calls` calls per caller. The n-th busiest tenant is called 1/n as often as the busiest.
    pub async fn work(&self, server: &Server, calls: usize) -> Result<LoadReport> {
        let mut callers = JoinSet::new();
        for caller in 0..self.size.callers {
            let (fleet, size) = (self.fleet.clone(), self.size);
            callers.spawn(async move {
                let mut chance = 0x9e37_79b9_7f4a_7c15 ^ (caller as u64 + 1);
                let mut calling = CallerStats::default();
                for _ in 0..calls {
                    let tenant = draw(size.tenants, &mut chance);
                    calling.call(&fleet, tenant, size).await?;
                }
                anyhow::Ok(calling)
            });
        }
        let over = Arc::new(AtomicBool::new(false));
        let looking = async {
            let mut most = 0;
            while !over.load(Ordering::Relaxed) {
                most = most.max(server.open_sessions()?);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            anyhow::Ok(most)
        };
        let gathering = async {
            let mut all = CallerStats::default();
            while let Some(one) = callers.join_next().await {
                all.add(one??);
            }
            over.store(true, Ordering::Relaxed);
            anyhow::Ok(all)
        };
        let (most, all) = tokio::try_join!(looking, gathering)?;
        Ok(LoadReport {
            served: all.served,
            exhausted: all.exhausted,
            tenants: all.tenants.len(),
            sessions_max: most,
        })
    }
}

#[derive(Default)]
struct CallerStats {
    served: u64,
    exhausted: u64,
    tenants: std::collections::HashSet<usize>,
}

impl CallerStats {
    fn add(&mut self, other: CallerStats) {
        self.served += other.served;
        self.exhausted += other.exhausted;
        self.tenants.extend(other.tenants);
    }

    async fn call(&mut self, fleet: &Fleet, tenant: usize, size: LoadSize) -> Result<()> {
        let selector = Selector::slug(&slug(tenant))?;
        loop {
            let found = fleet.resolve(&selector).await?;
            let pool = match fleet.pool(&found, Access::Write).await {
                Ok(pool) => pool,
                Err(Error::Exhausted { .. }) => {
                    self.exhausted += 1;
                    return Ok(());
                }
                Err(error) => return Err(error).context("could not get a pool"),
            };
            let row = sqlx::query("SELECT current_database()::text, current_user::text").fetch_one(&pool);
            let row = match row.await {
                Ok(row) => row,
                // The pool was evicted before this call could use it.
                Err(sqlx::Error::PoolClosed) => continue,
                Err(sqlx::Error::PoolTimedOut) => {
                    self.exhausted += 1;
                    return Ok(());
                }
                Err(error) => bail!("tenant {tenant}: {error}"),
            };
            let here: (String, String) = (row.try_get(0)?, row.try_get(1)?);
            let wanted = (database(tenant % size.databases), role(tenant));
            ensure!(here == wanted, "{wanted:?} was given a session of {here:?}");
            break;
        }
        self.served += 1;
        self.tenants.insert(tenant);
        Ok(())
    }
}

/// Draws a tenant from a Zipf distribution with exponent 1. The ranks are shuffled, so that the busiest tenants do not
/// have consecutive numbers.
fn draw(tenants: usize, chance: &mut u64) -> usize {
    *chance ^= *chance << 13;
    *chance ^= *chance >> 7;
    *chance ^= *chance << 17;
    let share = (*chance >> 11) as f64 / (1_u64 << 53) as f64;
    let rank = (tenants as f64).powf(share) - 1.0;
    rank as usize * 7919 % tenants
}
