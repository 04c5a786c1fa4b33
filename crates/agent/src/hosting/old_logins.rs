//! Records when each old login of an unsealed tenant last had a session. PostgreSQL keeps no time of the last login, so
//! the primary's agent samples the sessions once a second. PostgreSQL's count of a database's sessions reveals those that
//! were shorter, but not their logins. On a server that Reeve runs, the log names those logins. The records are in
//! memory only, so a new agent begins a new watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use reeve_convert::time;
use reeve_database::Error;
use reeve_database::adoption::{self, OldLogin, SessionCounts};
use reeve_database::server::adopted::{self, Adoption};
use reeve_domain::{Stamp, TenantId};
use reeve_host::Mode;
use reeve_proto::v1;
use tokio::sync::Mutex;
use tracing::debug;

use super::Hosting;
use crate::external::in_time;

const PERIOD: Duration = Duration::from_secs(1);
/// After a longer gap between two samples, the agent cannot claim to have watched without a break.
const GAP_MAX_MS: u64 = 30_000;
/// PostgreSQL counts a session within this time after the agent has learned of it, or never.
const COUNTED_WITHIN_MS: u64 = 5_000;
const READER_TIMEOUT: Duration = Duration::from_secs(1);

/// One for the process, like the count of the agent's own sessions. It is locked during a sample, so that an older
/// sample never replaces a newer one.
static SIGHTINGS: LazyLock<Mutex<Sightings>> = LazyLock::new(Mutex::default);

/// What the samples have shown.
#[derive(Default)]
struct Sightings {
    /// By tenant and role.
    logins: BTreeMap<(TenantId, String), Sighting>,
    databases: BTreeMap<TenantId, Database>,
    /// The time of the last sample. `None` if it failed.
    sampled: Option<Stamp>,
}

struct Sighting {
    is_administrator: bool,
    last_seen: Option<Stamp>,
    watch_start: Stamp,
    sessions: u32,
}

struct Database {
    counts: SessionCounts,
    watch_start: Stamp,
    /// When the count last had a session that was neither seen nor the agent's own.
    last_unknown: Option<Stamp>,
    /// How many known sessions PostgreSQL has yet to count, and when the last of them became known.
    uncounted: (i64, Stamp),
    /// Whether this is the first sample, during which the agent did not count its own sessions yet.
    is_first: bool,
}

struct Sample {
    logins: Vec<(OldLogin, u32)>,
    databases: BTreeMap<TenantId, SessionCounts>,
}

impl Hosting {
    /// The old logins of one unsealed tenant or of all, and when each was last seen. Takes a new sample first.
    pub(crate) async fn old_logins(&self, tenant: Option<&TenantId>) -> Result<Vec<v1::OldLogin>, Error> {
        sample(self).await?;
        Ok(SIGHTINGS.lock().await.list(tenant))
    }
}

/// Takes samples as long as the agent runs. Only a shared server needs it.
pub(crate) async fn run(hosting: Hosting) {
    let mut enlisted = BTreeSet::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        if hosting.mode() == Mode::Primary
            && hosting.is_ready()
            && let Err(error) = round(&hosting, &mut enlisted).await
        {
            debug!(%error, "the sessions of old logins could not be read");
        }
    }
}

/// `enlisted` has the blocked tenants that an earlier round has dealt with.
async fn round(hosting: &Hosting, enlisted: &mut BTreeSet<TenantId>) -> Result<(), Error> {
    if let Some(external) = hosting.external() {
        return if external.admission().has_unsealed() { sample(hosting).await } else { Ok(()) };
    }
    let mut unsealed = in_time(adopted::adoptions(hosting.server())).await?;
    unsealed.retain(|_, adoption| *adoption == Adoption::Unsealed);
    if unsealed.is_empty() {
        return Ok(());
    }
    sample(hosting).await?;
    // A blocked tenant's HBA rules refuse the members of its role `…_former`. A login that an administrator has
    // admitted since the adoption is not a member yet.
    enlisted.retain(|tenant| hosting.is_blocked(tenant));
    for tenant in unsealed.into_keys() {
        if hosting.is_blocked(&tenant) && hosting.has_rules(&tenant) && !enlisted.contains(&tenant) {
            in_time(Box::pin(adoption::enlist(hosting.server(), &tenant))).await?;
            enlisted.insert(tenant);
        }
    }
    Ok(())
}

async fn sample(hosting: &Hosting) -> Result<(), Error> {
    let mut sightings = SIGHTINGS.lock().await;
    let sample = in_time(read(hosting)).await.inspect_err(|_| sightings.sampled = None)?;
    // A login that is refused has no sessions, even if it is still needed.
    sightings.databases.retain(|tenant, _| !hosting.is_blocked(tenant));
    sightings.note(sample, Stamp(jiff::Timestamp::now().as_millisecond().unsigned_abs()));
    if let Some(host) = hosting.own() {
        sightings.note_logged(&host.auditing().old_logins.lock());
    }
    Ok(())
}

async fn read(hosting: &Hosting) -> Result<Sample, Error> {
    let mut on_reader: BTreeMap<OldLogin, u32> = BTreeMap::new();
    // The reader's own task notices if it fails, and then stops sending clients there. A standby that Reeve runs
    // admits no old login.
    if let Some(reader) = hosting.external().and_then(|external| external.reader().server())
        && let Ok(Ok(logins)) = tokio::time::timeout(READER_TIMEOUT, adoption::old_sessions(&reader)).await
    {
        on_reader.extend(logins);
    }
    let observer = hosting.server().observer();
    let databases = adoption::session_counts(&observer).await?;
    let mut logins = adoption::old_sessions(&observer).await?;
    for (login, sessions) in &mut logins {
        *sessions += on_reader.get(&*login).copied().unwrap_or(0);
    }
    Ok(Sample { logins, databases })
}

impl Sightings {
    /// Adds a sample, and forgets the logins and databases that it does not list.
    fn note(&mut self, sample: Sample, now: Stamp) {
        let is_unbroken = self.sampled.replace(now).is_some_and(|at| now.millis_since(at) <= GAP_MAX_MS);
        let mut earlier = std::mem::take(&mut self.databases);
        for (tenant, counts) in sample.databases {
            // The count starts again after a crash, a reset of the statistics, or a restore.
            let continues =
                |known: &Database| known.counts.oid == counts.oid && known.counts.total <= counts.total;
            let database = match earlier.remove(&tenant).filter(|known| is_unbroken && continues(known)) {
                Some(known) => known.after(counts, now),
                None => Database {
                    counts,
                    watch_start: now,
                    last_unknown: None,
                    uncounted: (0, now),
                    is_first: true,
                },
            };
            self.databases.insert(tenant, database);
        }
        let mut earlier = std::mem::take(&mut self.logins);
        for (login, sessions) in sample.logins {
            let database_start =
                self.databases.get(&login.tenant).map_or(now, |database| database.watch_start);
            let key = (login.tenant, login.role);
            let known = earlier.remove(&key);
            let sighting = Sighting {
                is_administrator: login.is_administrator,
                last_seen: (sessions > 0).then_some(now).or(known.as_ref().and_then(|known| known.last_seen)),
                watch_start: known.map_or(now, |known| known.watch_start.max(database_start)),
                sessions,
            };
            self.logins.insert(key, sighting);
        }
    }

    /// Adds the sessions in PostgreSQL's log. It also has roles that are not old logins, such as a pooler's.
    fn note_logged(&mut self, logged: &BTreeMap<(TenantId, String), Stamp>) {
        for (key, sighting) in &mut self.logins {
            sighting.last_seen = sighting.last_seen.max(logged.get(key).copied());
        }
    }

    fn list(&self, tenant: Option<&TenantId>) -> Vec<v1::OldLogin> {
        let chosen = self.logins.iter().filter(|((id, _), _)| tenant.is_none_or(|tenant| tenant == id));
        let logins = chosen.map(|((id, role), sighting)| v1::OldLogin {
            tenant_id: id.to_string(),
            role: role.clone(),
            administrator: sighting.is_administrator,
            last_seen_time: sighting.last_seen.map(time::timestamp),
            watch_start_time: Some(time::timestamp(sighting.watch_start)),
            session_count: sighting.sessions,
            unknown_session_time: self
                .databases
                .get(id)
                .and_then(|one| one.last_unknown)
                .map(time::timestamp),
        });
        logins.collect()
    }
}

impl Database {
    /// Compares the growth of PostgreSQL's count with the sessions that the agent has seen or opened.
    fn after(self, counts: SessionCounts, now: Stamp) -> Database {
        let known = counts.open.difference(&self.counts.open).count() as i64 + counts.own as i64;
        let (uncounted, since) = self.uncounted;
        let counted = counts.total - self.counts.total;
        let left = known - counted + if now.millis_since(since) <= COUNTED_WITHIN_MS { uncounted } else { 0 };
        Database {
            counts,
            watch_start: if left < 0 && self.is_first { now } else { self.watch_start },
            last_unknown: if left < 0 && !self.is_first { Some(now) } else { self.last_unknown },
            uncounted: (left.max(0), if known > counted { now } else { since }),
            is_first: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a sample at a time in seconds, and returns what is then known of the only login.
    fn note(sightings: &mut Sightings, at: u64, sessions: u32, counts: SessionCounts) -> v1::OldLogin {
        let tenant = TenantId::from_random(1);
        let login = OldLogin { tenant: tenant.clone(), role: "app".to_owned(), is_administrator: false };
        let sample = Sample { logins: vec![(login, sessions)], databases: [(tenant.clone(), counts)].into() };
        sightings.note(sample, Stamp(at * 1_000));
        sightings.list(Some(&tenant)).remove(0)
    }

    #[test]
    fn the_last_session_is_remembered_and_a_break_restarts_the_watch() {
        let mut sightings = Sightings::default();
        // The time of each sample, its sessions, PostgreSQL's count, and the expected last sighting and start of the
        // watch.
        for (at, sessions, total, last_seen, watch_start) in [
            (10, 0, 7, None, 10),
            (11, 2, 7, Some(11), 10),
            (12, 0, 7, Some(11), 10),
            (100, 0, 7, Some(11), 100),
            (101, 0, 0, Some(11), 101),
            (102, 0, 0, Some(11), 101),
        ] {
            let listed = note(&mut sightings, at, sessions, SessionCounts { total, ..Default::default() });
            assert_eq!(listed.session_count, sessions);
            assert_eq!(listed.last_seen_time.map(|time| time.seconds), last_seen, "at {at}");
            assert_eq!(listed.watch_start_time.map(|time| time.seconds), Some(watch_start), "at {at}");
        }
        sightings.sampled = None;
        let after_failure = note(&mut sightings, 104, 0, SessionCounts::default());
        assert_eq!(after_failure.watch_start_time.map(|time| time.seconds), Some(104));
        assert!(sightings.list(Some(&TenantId::from_random(2))).is_empty());
        sightings.note(Sample { logins: Vec::new(), databases: BTreeMap::new() }, Stamp(105_000));
        assert!(sightings.list(None).is_empty(), "the tenant was sealed");
    }

    #[test]
    fn a_session_between_two_samples_is_seen_in_the_log() {
        let mut sightings = Sightings::default();
        // The time of each sample, its sessions, the role and time in the log, and the expected last sighting.
        for (at, sessions, (role, logged), last_seen) in [
            (10, 0, ("pooler", 9), None),
            (12, 0, ("app", 11), Some(11)),
            (13, 1, ("app", 11), Some(13)),
            (15, 0, ("app", 14), Some(14)),
            (16, 0, ("pooler", 16), Some(14)),
        ] {
            note(&mut sightings, at, sessions, SessionCounts::default());
            let key = (TenantId::from_random(1), role.to_owned());
            sightings.note_logged(&BTreeMap::from([(key, Stamp(logged * 1_000))]));
            let listed = sightings.list(None);
            assert_eq!(listed.len(), 1);
            assert_eq!(listed[0].last_seen_time.map(|time| time.seconds), last_seen, "at {at}");
        }
    }

    #[test]
    fn only_a_session_that_was_neither_seen_nor_the_agents_is_unknown() {
        let mut sightings = Sightings::default();
        // The time of each sample, PostgreSQL's count, the open sessions, the agent's own, and the expected result.
        for (at, total, open, own, unknown) in [
            (10, 50, vec![1], 0, None),
            (11, 53, vec![1, 2], 2, None),
            // PostgreSQL counts this session late.
            (12, 53, vec![3], 0, None),
            (13, 54, vec![3], 0, None),
            (14, 55, vec![3], 0, Some(14)),
            // PostgreSQL never counts this one, which must not hide a later session.
            (15, 55, vec![3], 1, Some(14)),
            (25, 56, vec![3], 0, Some(25)),
        ] {
            let counts = SessionCounts { oid: 1, total, open: open.into_iter().collect(), own };
            let listed = note(&mut sightings, at, 0, counts);
            assert_eq!(listed.unknown_session_time.map(|time| time.seconds), unknown, "at {at}");
        }
    }
}
