//! How long certificates and sessions last.

use std::ops::RangeInclusive;
use std::time::Duration;

use reeve_pki::ca;
use serde::{Deserialize, Serialize};

use super::Error;

/// The lifetimes of certificates and sessions. Use the same settings on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Access {
    /// How long a person's certificate stays valid after their last command, 1 hour to 365 days.
    pub person_idle_ms: u64,
    /// The lifetime of agents' and services' certificates, 30 s to 14 days. A lifetime below 6 hours is meant for
    /// tests, because such certificates are renewed continually.
    pub certificate_lifetime_ms: u64,
    /// The lifetime of the next issuing CA, 20 s to 5 years. The registry renews the CA halfway through its lifetime.
    /// A lifetime below a year is meant for tests.
    pub issuing_ca_lifetime_ms: u64,
    /// How often nodes, agents and services check whether the CA has changed, 0.2 s to 10 minutes. Each stage of a CA
    /// rotation lasts at least twice this interval.
    pub ca_check_interval_ms: u64,
    /// How long a browser session lasts without use, 1 minute to 7 days.
    pub session_idle_ms: u64,
    /// How long a browser session or a `reeve login` lasts at most, 1 minute to 7 days.
    pub session_lifetime_ms: u64,
}

const PERSON_IDLE_MS: RangeInclusive<u64> = 3_600_000..=365 * 86_400_000;
const CERTIFICATE_LIFETIME_MS: RangeInclusive<u64> = 30_000..=14 * 86_400_000;
const ISSUING_CA_LIFETIME_MS: RangeInclusive<u64> = 20_000..=5 * 365 * 86_400_000;
const CA_CHECK_INTERVAL_MS: RangeInclusive<u64> = 200..=600_000;
const SESSION_MS: RangeInclusive<u64> = 60_000..=7 * 86_400_000;

impl Default for Access {
    fn default() -> Access {
        Access {
            person_idle_ms: ca::PERSON_IDLE.as_secs() * 1_000,
            certificate_lifetime_ms: ca::AGENT_TTL.as_secs() * 1_000,
            issuing_ca_lifetime_ms: ca::ISSUING_TTL.as_secs() * 1_000,
            ca_check_interval_ms: 60_000,
            session_idle_ms: 30 * 60_000,
            session_lifetime_ms: ca::SESSION_TTL.as_secs() * 1_000,
        }
    }
}

impl Access {
    /// The lifetime of a person's certificate: the idle limit, plus the age at which the CLI renews a certificate.
    pub fn person_ttl(&self) -> Duration {
        Duration::from_millis(self.person_idle_ms) + ca::CLI_RENEWS_AFTER
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        if !PERSON_IDLE_MS.contains(&self.person_idle_ms) {
            return Err(Error::field("access.person_idle_ms", "must be between 1 hour and 365 days"));
        }
        if !CERTIFICATE_LIFETIME_MS.contains(&self.certificate_lifetime_ms) {
            return Err(Error::field(
                "access.certificate_lifetime_ms",
                "must be between 30 seconds and 14 days",
            ));
        }
        if !ISSUING_CA_LIFETIME_MS.contains(&self.issuing_ca_lifetime_ms) {
            return Err(Error::field(
                "access.issuing_ca_lifetime_ms",
                "must be between 20 seconds and 5 years",
            ));
        }
        if !CA_CHECK_INTERVAL_MS.contains(&self.ca_check_interval_ms) {
            return Err(Error::field(
                "access.ca_check_interval_ms",
                "must be between 0.2 seconds and 10 minutes",
            ));
        }
        for (field, value) in [
            ("access.session_idle_ms", self.session_idle_ms),
            ("access.session_lifetime_ms", self.session_lifetime_ms),
        ] {
            if !SESSION_MS.contains(&value) {
                return Err(Error::field(field, "must be between 1 minute and 7 days"));
            }
        }
        Ok(())
    }
}
