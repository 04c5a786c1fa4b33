//! Records when each old login of an unsealed tenant last had a session. PostgreSQL keeps no time of the last login, so
//! the acting agent samples the sessions once a second. The records are in memory only.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_convert::time;
use reeve_database::Error;
use reeve_database::adoption::{self, OldLogin};
use reeve_domain::{Stamp, TenantId};
use reeve_host::Mode;
use reeve_proto::v1;
use tracing::debug;

use super::External;
use super::monitor::in_time;

const PERIOD: Duration = Duration::from_secs(1);
/// After a longer gap between two samples, the agent cannot claim to have watched without a break.
const GAP_MAX_MS: u64 = 30_000;

/// What the samples have shown, by tenant and role.
#[derive(Default)]
pub(super) struct Sightings {
    logins: BTreeMap<(TenantId, String), Sighting>,
    sampled: Option<Stamp>,
}

struct Sighting {
    is_administrator: bool,
    last_seen: Option<Stamp>,
    watch_start: Stamp,
    sessions: u32,
}

pub(super) async fn run(external: External) {
    loop {
        tokio::time::sleep(PERIOD).await;
        if external.mode() == Mode::Primary
            && external.admission().has_unsealed()
            && let Err(error) = sample(&external).await
        {
            debug!(%error, "the sessions of old logins could not be read");
        }
    }
}

pub(super) async fn sample(external: &External) -> Result<(), Error> {
    let mut sightings = external.0.old_logins.lock().await;
    let sessions = in_time(adoption::old_sessions(external.observer())).await?;
    sightings.note(sessions, Stamp(jiff::Timestamp::now().as_millisecond().unsigned_abs()));
    Ok(())
}

impl Sightings {
    /// Adds a sample, and forgets the logins that it does not list.
    fn note(&mut self, sample: Vec<(OldLogin, u32)>, now: Stamp) {
        let is_unbroken = self.sampled.replace(now).is_some_and(|at| now.millis_since(at) <= GAP_MAX_MS);
        let mut earlier = std::mem::take(&mut self.logins);
        for (login, sessions) in sample {
            let key = (login.tenant, login.role);
            let known = earlier.remove(&key);
            let sighting = Sighting {
                is_administrator: login.is_administrator,
                last_seen: (sessions > 0).then_some(now).or(known.as_ref().and_then(|known| known.last_seen)),
                watch_start: known.filter(|_| is_unbroken).map_or(now, |known| known.watch_start),
                sessions,
            };
            self.logins.insert(key, sighting);
        }
    }

    pub(super) fn list(&self, tenant: Option<&TenantId>) -> Vec<v1::OldLogin> {
        let chosen = self.logins.iter().filter(|((id, _), _)| tenant.is_none_or(|tenant| tenant == id));
        let logins = chosen.map(|((id, role), sighting)| v1::OldLogin {
            tenant_id: id.to_string(),
            role: role.clone(),
            administrator: sighting.is_administrator,
            last_seen_time: sighting.last_seen.map(time::timestamp),
            watch_start_time: Some(time::timestamp(sighting.watch_start)),
            session_count: sighting.sessions,
        });
        logins.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_session_is_remembered_and_a_gap_restarts_the_watch() {
        let (tenant, mut sightings) = (TenantId::from_random(1), Sightings::default());
        // The time of each sample in seconds, its sessions, and the expected last sighting and start of the watch.
        for (at, sessions, last_seen, watch_start) in
            [(10, 0, None, 10), (11, 2, Some(11), 10), (12, 0, Some(11), 10), (100, 0, Some(11), 100)]
        {
            let login = OldLogin { tenant: tenant.clone(), role: "app".to_owned(), is_administrator: false };
            sightings.note(vec![(login, sessions)], Stamp(at * 1_000));
            let listed = sightings.list(Some(&tenant)).remove(0);
            assert_eq!(listed.session_count, sessions);
            assert_eq!(listed.last_seen_time.map(|time| time.seconds), last_seen, "at {at}");
            assert_eq!(listed.watch_start_time.map(|time| time.seconds), Some(watch_start), "at {at}");
        }
        assert!(sightings.list(Some(&TenantId::from_random(2))).is_empty());
        sightings.note(Vec::new(), Stamp(101_000));
        assert!(sightings.list(None).is_empty(), "the tenant was sealed");
    }
}
