//! Builds the schedules of the checks from the configuration. This code is not in `config`, because the checks depend
//! on `config`, and the two modules would then depend on each other.

use std::time::Duration;

use crate::checks::health;
use crate::checks::integrity::IntegrityPlan;
use crate::checks::isolation::IsolationPlan;
use crate::config::Config;

impl Config {
    /// The settings of the isolation check.
    pub fn isolation_plan(&self) -> IsolationPlan {
        let isolation = self.isolation.clone();
        IsolationPlan {
            // Run rounds a little more often than configured, to leave time for the round itself. A fault that appears
            // just after one round is then still found within `every_s`.
            every: Duration::from_secs(isolation.every_s) * 5 / 6,
            databases: isolation.databases_per_round,
            probes: isolation.probes_per_round,
            probe_every: Duration::from_secs(isolation.probe_every_s),
            reap_after: (isolation.reap_after_s > 0).then(|| Duration::from_secs(isolation.reap_after_s)),
            allowed: self.allowed(),
            // `validate` has already rejected invalid rules.
            repair: self.repair_rules().unwrap_or_default(),
        }
    }

    /// The settings of the health check.
    pub fn health_plan(&self) -> health::HealthPlan {
        health::HealthPlan {
            every: Duration::from_secs(self.health.every_s),
            login_every: Duration::from_secs(self.health.login_every_s),
            measure_every: Duration::from_secs(self.health.measure_every_s),
            tries: self.health.tries_per_round,
            databases: self.health.databases_per_round,
        }
    }

    /// The settings of the integrity check, which looks for damage in databases.
    pub fn integrity_plan(&self) -> IntegrityPlan {
        IntegrityPlan {
            every: Duration::from_secs(self.integrity.every_s),
            bytes_per_s: self.integrity.rate_mb.saturating_mul(1 << 20),
        }
    }
}
