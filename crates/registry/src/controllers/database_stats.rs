//! The database statistics that agents last reported.
//!
//! They are held in the leader's memory only, and lost when the leader changes.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_domain::group::usage::Load;
use reeve_domain::monitoring::errors::ErrorCheck;
use reeve_domain::monitoring::health::{DatabaseMeasurements, Growth};
use reeve_domain::{Stamp, TenantId};
use serde::{Deserialize, Serialize};

use super::{Shared, wall};
use crate::node::peer_rpc::{LeaderRequest, LeaderResponse, ask_leader};
use reeve_consensus::Consensus;

/// The timeout of a request to the leader.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Statistics older than this are dropped.
const KEPT_MS: u64 = 600_000;
/// The minimum time between sweeps for old statistics. A sweep reads every entry, on the thread that serves calls.
const SWEEP_MS: u64 = 60_000;

/// An agent's measurements of one database. Times are given as ages. The leader converts them to timestamps when the
/// sample arrives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatabaseSample {
    pub tenant: TenantId,
    pub tried_ago_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audited_ago_ms: Option<u64>,
    pub vitals: DatabaseMeasurements,
}

/// A cloneable handle on one node's database statistics.
#[derive(Clone)]
pub struct DatabaseStatsTracker {
    consensus: Consensus,
    own: Shared<TermStats>,
}

/// The statistics that this node received as the leader of one term.
#[derive(Default)]
struct TermStats {
    term: u64,
    swept: Stamp,
    stats: BTreeMap<TenantId, DatabaseMeasurements>,
}

impl DatabaseStatsTracker {
    pub fn new(consensus: Consensus) -> DatabaseStatsTracker {
        DatabaseStatsTracker { consensus, own: Shared::default() }
    }

    /// Sends measurements to the leader. If there is no leader, they are dropped, and the agent reports again in its
    /// next round.
    pub async fn report(&self, measured: Vec<DatabaseSample>) {
        if self.consensus.is_leader() {
            return self.note(measured);
        }
        let question = LeaderRequest::RecordStats(measured);
        let response = tokio::time::timeout(TIMEOUT, ask_leader(&self.consensus, &question)).await;
        if let Ok(Err(error)) = response {
            tracing::debug!(%error, "cannot send database statistics to the leader");
        }
    }

    /// The leader's latest measurements of a tenant's database.
    pub async fn read(&self, tenant: &TenantId) -> Option<DatabaseMeasurements> {
        if self.consensus.is_leader() {
            return self.own(tenant);
        }
        let question = LeaderRequest::DatabaseStats(tenant.clone());
        let response = tokio::time::timeout(TIMEOUT, ask_leader(&self.consensus, &question)).await;
        match response {
            Ok(Ok(LeaderResponse::DatabaseStats(stats))) => stats.map(|stats| *stats),
            _ => None,
        }
    }

    /// The measurements of one tenant that this node received as the leader of the current term.
    pub fn own(&self, tenant: &TenantId) -> Option<DatabaseMeasurements> {
        self.this_term(|own| own.stats.get(tenant).cloned())
    }

    /// Calls `f` with all measurements that this node received as the leader of the current term.
    pub fn with_stats<T>(&self, f: impl FnOnce(&BTreeMap<TenantId, DatabaseMeasurements>) -> T) -> T {
        self.this_term(|own| f(&own.stats))
    }

    /// Records measurements in this node's memory.
    pub fn note(&self, measured: Vec<DatabaseSample>) {
        let now = wall();
        self.this_term(|own| {
            if now.0.abs_diff(own.swept.0) >= SWEEP_MS {
                own.swept = now;
                own.stats.retain(|_, known| now.millis_since(known.at) <= KEPT_MS);
            }
            let at = |ago_ms: u64| Stamp(now.0.saturating_sub(ago_ms));
            for one in measured {
                let stats = DatabaseMeasurements {
                    at: now,
                    growth: own.stats.get(&one.tenant).and_then(|known| known.growth),
                    errors: own.stats.get(&one.tenant).and_then(|known| known.errors.clone()),
                    tried: one.tried_ago_ms.map(at),
                    audited: one.audited_ago_ms.map(at),
                    integrity_checked: own.stats.get(&one.tenant).and_then(|known| known.integrity_checked),
                    ..one.vitals
                };
                own.stats.insert(one.tenant, stats);
            }
        });
    }

    /// Records when primaries last checked their databases for damage.
    pub fn note_integrity<'a>(&self, checked: impl Iterator<Item = (&'a TenantId, Option<Stamp>)>) {
        self.this_term(|own| {
            for (tenant, checked) in checked {
                if let Some(known) = own.stats.get_mut(tenant) {
                    known.integrity_checked = checked;
                }
            }
        });
    }

    /// Records each tenant's use of the disk, and whether the tenant's quota blocks growth. The values come from the
    /// primary's report.
    pub fn note_growth<'a>(&self, loads: impl Iterator<Item = (&'a TenantId, &'a Load)>) {
        let at = wall();
        self.this_term(|own| {
            for (tenant, load) in loads {
                if let Some(known) = own.stats.get_mut(tenant) {
                    known.growth = Some(Growth {
                        at,
                        size_bytes: load.size_bytes,
                        is_blocked: load.growth_blocked,
                        size_age_s: load.size_age_s,
                        temp_file_bytes: load.temp_file_bytes.unwrap_or_default(),
                    });
                }
            }
        });
    }

    /// Records the checks of tenants' errors.
    pub fn note_errors(&self, checks: Vec<(&TenantId, Option<ErrorCheck>)>) {
        self.this_term(|own| {
            for (tenant, check) in checks {
                if let Some(known) = own.stats.get_mut(tenant) {
                    known.errors = check;
                }
            }
        });
    }

    fn this_term<T>(&self, f: impl FnOnce(&mut TermStats) -> T) -> T {
        let term = self.consensus.term();
        let mut own = self.own.lock();
        if own.term != term {
            *own = TermStats { term, ..TermStats::default() };
        }
        f(&mut own)
    }
}
