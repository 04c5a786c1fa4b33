//! Keeps each database's integrity results, and picks the next database to check.
//! Times are milliseconds since the Unix epoch.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use reeve_convert::time::duration;
use reeve_domain::backoff;
use reeve_domain::group::integrity::SERVER;
use reeve_domain::machine::frozen_text::FAILED_READ;
use reeve_host::integrity::Outcome;
use reeve_proto::v1;
use serde::{Deserialize, Serialize};
use tracing::warn;

const FORMAT: u32 = 1;
/// The delay before a new database's first check. The delay leaves time to migrate or load the database.
const FIRST_CHECK_MS: u64 = 60_000;
/// The pause after a failed check. It doubles with each further failure, up to the regular interval between checks.
const RETRY_MS: u64 = 60_000;
const OVERDUE_MIN_MS: u64 = 3_600_000;

/// Which of the two workers runs a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Scheduled,
    Urgent,
}

/// A database's OID and the inode of its folder. The identity changes when the database is restored, or when the
/// member is cloned again.
pub(super) type Identity = (i64, u64);

/// The current state of a database, as read from PostgreSQL.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    pub identity: Identity,
    /// When PostgreSQL last read a page with a wrong checksum, in microseconds. A crash resets it to `None`.
    pub last_failure: Option<i64>,
    /// Whether `amcheck` can run. It runs only in a tenant's database on a primary.
    pub can_amcheck: bool,
}

/// A check that has begun.
#[derive(Debug)]
pub(super) struct Job {
    pub database: String,
    lane: Lane,
    /// Increases with each job.
    serial: u64,
    began: u64,
    identity: Identity,
    last_failure: Option<i64>,
    may_clear: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Results {
    format: u32,
    databases: BTreeMap<String, Record>,
    #[serde(default)]
    replaced: Vec<Replaced>,
    /// The results file was lost, and the registry has not yet sent back the damage that it has on record.
    #[serde(default)]
    is_incomplete: bool,
    /// The names of the databases that are reported together under the name [`SERVER`].
    #[serde(skip)]
    others: BTreeMap<Identity, String>,
    #[serde(skip)]
    every_ms: u64,
    /// Increases with each change.
    #[serde(skip)]
    version: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    identity: Identity,
    first_seen: u64,
    /// When the last complete check began.
    checked: Option<u64>,
    has_amcheck: bool,
    damage: Option<String>,
    /// Only `amcheck` can detect this damage. A standby does not run `amcheck`, so its checks cannot clear the damage.
    needs_amcheck: bool,
    last_failure: Option<i64>,
    /// `Some` while an urgent check is pending. With `Some(true)`, a clean result of that check may clear the recorded
    /// damage.
    wanted: Option<bool>,
    error: Option<String>,
    /// How many checks in a row have failed, and when the last of them ended.
    failures: (u32, u64),
    #[serde(skip)]
    is_urgent_running: bool,
    /// The serial number of the newest finished job.
    #[serde(skip)]
    serial: u64,
}

/// A damaged database that a restore has replaced, but that still exists under another name.
///
/// The damage must be remembered, because a new check might miss it. A check needs a connection to find missing files
/// and to run `amcheck`, but a replaced database accepts no connections.
#[derive(Debug, Serialize, Deserialize)]
struct Replaced {
    identity: Identity,
    name: String,
    damage: String,
    needs_amcheck: bool,
}

impl Results {
    /// Loads the results. If the file is missing or unusable, every database counts as "not checked". In that case, a
    /// member that already holds data (`has_data`) must get the list of known damage back from the registry.
    pub(super) fn load(path: &Path, every: Duration, has_data: bool) -> Results {
        let saved = std::fs::read(path).ok().and_then(|bytes| {
            let saved = serde_json::from_slice::<Results>(&bytes).ok();
            let saved = saved.filter(|saved| saved.format == FORMAT);
            if saved.is_none() {
                warn!(path = %path.display(), "cannot read the saved integrity results; the checks will run again");
            }
            saved
        });
        Results {
            format: FORMAT,
            every_ms: every.as_millis() as u64,
            ..saved.unwrap_or(Results { is_incomplete: has_data, ..Results::default() })
        }
    }

    /// Whether the results still lack the damage that the registry has on record. While they do, the agent must not
    /// send a report, because the report would clear that damage in the registry.
    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Copies the known damage of each database from the registry into these results, after the results file was lost.
    pub(super) fn recall(&mut self, known: impl IntoIterator<Item = (String, String)>) {
        if !self.is_incomplete || self.databases.is_empty() {
            return;
        }
        for (name, damage) in known {
            if let Some((identity, name)) = self.others.iter().find(|(_, name)| was_damaged(name) == damage) {
                self.replaced.push(Replaced {
                    identity: *identity,
                    name: name.clone(),
                    damage: "it was damaged before a restore replaced it".to_owned(),
                    needs_amcheck: true,
                });
            } else if let Some(record) = self.databases.get_mut(&name) {
                let is_on_disk = damage == FAILED_READ || Outcome::is_only_on_disk(&damage);
                record.needs_amcheck |= name != SERVER && !is_on_disk;
                record.damage.get_or_insert(damage);
            }
        }
        self.is_incomplete = false;
        self.version += 1;
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Records checksum failures, and which databases are new, replaced or dropped. `others` has the names of the
    /// databases that are reported under [`SERVER`].
    pub(super) fn observe(
        &mut self,
        databases: BTreeMap<String, Observed>,
        others: BTreeMap<Identity, String>,
        now: u64,
    ) {
        let before = (self.databases.len(), self.replaced.len());
        let (kept, mut gone): (Vec<_>, Vec<_>) = std::mem::take(&mut self.replaced)
            .into_iter()
            .partition(|one| others.contains_key(&one.identity));
        self.replaced = kept;
        self.replaced.extend(self.databases.values().filter_map(|record| {
            Some(Replaced {
                identity: record.identity,
                name: others.get(&record.identity)?.clone(),
                damage: record.damage.clone()?,
                needs_amcheck: record.needs_amcheck,
            })
        }));
        self.others = others;
        self.databases.retain(|name, _| databases.contains_key(name));
        let mut has_changed = (self.databases.len(), self.replaced.len()) != before;
        for (name, seen) in databases {
            let is_new = !self.databases.contains_key(&name);
            let record = self.databases.entry(name).or_default();
            if is_new || record.identity != seen.identity {
                // If a restore is undone, the replaced database is live again, and its recorded damage applies again.
                let back = gone.extract_if(.., |one| one.identity == seen.identity).next();
                let needs_amcheck = back.as_ref().is_some_and(|one| one.needs_amcheck);
                let damage = back.map(|one| one.damage).or(record.damage.take());
                *record = Record {
                    identity: seen.identity,
                    first_seen: now,
                    wanted: record.wanted.or(damage.as_ref().map(|_| true)),
                    damage,
                    needs_amcheck,
                    is_urgent_running: record.is_urgent_running,
                    ..Record::default()
                };
                has_changed = true;
            }
            let is_clock_set_back = record.checked.unwrap_or(record.first_seen) > now;
            // Check again after a promotion: a standby's check does not verify indexes.
            let is_promoted = seen.can_amcheck && record.checked.is_some() && !record.has_amcheck;
            if is_clock_set_back || is_promoted {
                (record.checked, record.first_seen) = (None, now);
                has_changed = true;
            }
            if seen.last_failure.is_some() && seen.last_failure != record.last_failure {
                record.last_failure = seen.last_failure;
                if record.damage.is_none() {
                    record.damage = Some(FAILED_READ.to_owned());
                    // Request a check to find the damaged relation. Even if that check finds nothing, it must not
                    // clear the damage, because the disk or memory that caused the checksum failure is still faulty.
                    record.wanted.get_or_insert(false);
                    has_changed = true;
                }
            }
        }
        self.version += u64::from(has_changed);
    }

    /// Queues the checks that an operator has requested.
    pub(super) fn request(&mut self, databases: &[String]) {
        for name in databases {
            if let Some(record) = self.databases.get_mut(name) {
                record.wanted = Some(true);
            }
            self.version += 1;
        }
    }

    /// Begins the check that a worker should do next, if one is due.
    pub(super) fn begin(&mut self, lane: Lane, now: u64) -> Option<Job> {
        let every_ms = self.every_ms;
        let due = self.databases.iter_mut().filter(|(_, record)| match lane {
            Lane::Urgent => record.wanted.is_some(),
            Lane::Scheduled => !record.is_pending() && record.due_at(every_ms) <= now,
        });
        let (name, record) =
            due.min_by_key(|(_, record)| (record.damage.is_none(), record.due_at(every_ms)))?;
        record.is_urgent_running |= lane == Lane::Urgent;
        self.version += 1;
        Some(Job {
            database: name.clone(),
            lane,
            serial: self.version,
            began: now,
            identity: record.identity,
            last_failure: record.last_failure,
            may_clear: record.wanted.take().unwrap_or(true),
        })
    }

    pub(super) fn finish(&mut self, job: &Job, outcome: &Outcome, now: u64) {
        self.version += 1;
        let Some(record) = self.databases.get_mut(&job.database) else {
            return;
        };
        record.is_urgent_running &= job.lane != Lane::Urgent;
        if record.identity != job.identity || record.serial > job.serial {
            return;
        }
        record.serial = job.serial;
        // What a complete check could not cover is shown too, but the check is not repeated sooner.
        record.error =
            outcome.error.as_ref().map(ToString::to_string).or(outcome.not_checked.map(str::to_owned));
        if outcome.error.is_some() {
            record.failures = (record.failures.0.saturating_add(1), now);
        } else {
            (record.checked, record.has_amcheck) = (Some(job.began), outcome.has_amcheck);
            record.failures = (0, 0);
        }
        let needs_amcheck = record.needs_amcheck && !outcome.has_amcheck;
        let is_proof = outcome.error.is_none() && job.may_clear && record.last_failure == job.last_failure;
        if let Some(damage) = outcome.damage() {
            record.damage = Some(damage);
            record.needs_amcheck = needs_amcheck || !outcome.inconsistent.is_empty();
        } else if is_proof && !needs_amcheck {
            (record.damage, record.needs_amcheck) = (None, false);
        }
    }

    pub(super) fn report(&self, now: u64) -> v1::IntegrityReport {
        let age = |then: u64| now.saturating_sub(then);
        let checks = self.databases.iter().map(|(name, record)| {
            let replaced = self.replaced.first().filter(|_| name == SERVER);
            let replaced = replaced.map(|one| was_damaged(&one.name));
            let check = v1::IntegrityCheck {
                age: record.checked.map(|checked| duration(Duration::from_millis(age(checked)))),
                amcheck: record.has_amcheck,
                damage: record.damage.clone().or(replaced).unwrap_or_default(),
                error: record.error.clone().unwrap_or_default(),
                pending: record.is_pending(),
                overdue: age(record.checked.unwrap_or(record.first_seen))
                    > (2 * self.every_ms).max(OVERDUE_MIN_MS),
            };
            (name.clone(), check)
        });
        v1::IntegrityReport { databases: checks.collect() }
    }
}

fn was_damaged(replaced: &str) -> String {
    format!("database {replaced} was damaged when it was replaced")
}

impl Record {
    fn is_pending(&self) -> bool {
        self.wanted.is_some() || self.is_urgent_running
    }

    fn due_at(&self, every_ms: u64) -> u64 {
        match (self.failures, self.checked) {
            ((count @ 1.., at), _) => at + backoff::doubled(RETRY_MS, every_ms, count - 1),
            (_, Some(checked)) => checked + every_ms,
            (_, None) => self.first_seen + FIRST_CHECK_MS.min(every_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use reeve_database::Error;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// The results for a single database that is checked once a day.
    struct Fixture(Results);

    impl Fixture {
        fn load(path: &Path) -> Fixture {
            Fixture(Results::load(path, Duration::from_millis(DAY_MS), true))
        }

        fn new() -> Fixture {
            let mut fixture = Fixture::load(Path::new(""));
            fixture.observe(1, None);
            fixture
        }

        fn observe(&mut self, oid: i64, last_failure: Option<i64>) {
            let seen = Observed { identity: (oid, 7), last_failure, can_amcheck: false };
            self.0.observe([("db".to_owned(), seen)].into(), BTreeMap::new(), 0);
        }

        fn run(&mut self, lane: Lane, now: u64, outcome: Outcome) {
            let job = self.0.begin(lane, now).unwrap();
            self.0.finish(&job, &outcome, now);
        }

        fn run_requested(&mut self, outcome: Outcome) {
            self.0.request(&["db".to_owned()]);
            self.run(Lane::Urgent, 0, outcome);
        }

        fn at(&self, now: u64) -> v1::IntegrityCheck {
            self.0.report(now).databases["db"].clone()
        }
    }

    fn clean(has_amcheck: bool) -> Outcome {
        Outcome { has_amcheck, ..Outcome::default() }
    }

    fn failed() -> Outcome {
        Outcome { error: Some(Error::retry("CONNECTION", "down")), ..Outcome::default() }
    }

    fn inconsistent() -> Outcome {
        Outcome { inconsistent: ["index a".to_owned()].into(), ..clean(true) }
    }

    #[test]
    fn a_results_file_written_by_release_0_3_can_be_loaded() {
        let folder = crate::release_data::agent_folder("vn-1");
        let results = Fixture::load(&folder.path().join("integrity.json")).0;
        assert_eq!((results.is_incomplete(), results.databases.len()), (false, 4));
        assert_eq!(results.databases["t_5371d00fbb73"].checked, Some(1_798_893_985_699));
    }

    #[test]
    fn checks_follow_the_schedule_and_back_off_after_failures() {
        let mut one = Fixture::new();
        assert_eq!(one.at(0).age, None);
        let mut now = 0;
        for (pause, outcome) in [
            (FIRST_CHECK_MS, clean(true)),
            (DAY_MS, failed()),
            (RETRY_MS, failed()),
            (2 * RETRY_MS, failed()),
        ] {
            now += pause;
            assert!(one.0.begin(Lane::Scheduled, now - 1).is_none());
            one.run(Lane::Scheduled, now, outcome);
        }
        assert_eq!((one.at(now).error.as_str(), one.at(now).overdue), ("down", false));
        assert!(one.at(FIRST_CHECK_MS + 2 * DAY_MS + 1).overdue);
    }

    #[test]
    fn a_check_without_checksums_is_done_but_says_what_it_left_out() {
        let mut one = Fixture::new();
        one.run(
            Lane::Scheduled,
            FIRST_CHECK_MS,
            Outcome { not_checked: Some("no checksums"), ..clean(true) },
        );
        assert_eq!(one.at(FIRST_CHECK_MS).error, "no checksums");
        assert!(one.0.begin(Lane::Scheduled, FIRST_CHECK_MS + DAY_MS - 1).is_none());
    }

    #[test]
    fn a_checksum_failure_is_remembered_across_restarts_until_a_requested_check_passes() {
        let mut one = Fixture::new();
        one.observe(1, Some(5));
        one.run(Lane::Urgent, 0, clean(true));
        assert_eq!(one.at(0).damage, FAILED_READ);

        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("results");
        std::fs::write(&path, one.0.to_bytes()).unwrap();
        let mut one = Fixture::load(&path);
        one.observe(1, None);
        one.run_requested(failed());
        assert_eq!(one.at(0).damage, FAILED_READ);

        // A read fails while the check runs.
        one.0.request(&["db".to_owned()]);
        let job = one.0.begin(Lane::Urgent, 0).unwrap();
        one.observe(1, Some(6));
        assert!(one.at(0).pending);
        one.0.finish(&job, &clean(true), 0);
        assert_eq!((one.at(0).damage.as_str(), one.at(0).pending), (FAILED_READ, false));

        one.run_requested(clean(true));
        one.observe(1, Some(6));
        assert_eq!(one.at(0).damage, "");

        std::fs::write(&path, b"{\"format\":1,\"data").unwrap();
        assert!(Fixture::load(&path).0.report(0).databases.is_empty());
    }

    #[test]
    fn a_standby_that_lost_its_results_clears_only_the_damage_that_it_can_check() {
        let on_disk = Outcome { on_disk: ["table a".to_owned()].into(), ..clean(false) };
        for (found, stays) in [(inconsistent(), true), (on_disk, false)] {
            let mut one = Fixture::new();
            assert!(one.0.is_incomplete());
            one.0.recall([("db".to_owned(), found.damage().unwrap())]);
            assert!(!one.0.is_incomplete() && !one.at(0).damage.is_empty());
            one.run_requested(clean(false));
            assert_eq!(!one.at(0).damage.is_empty(), stays, "{found:?}");
        }
    }

    #[test]
    fn a_promoted_member_counts_as_unchecked_until_amcheck_has_run() {
        let mut one = Fixture::new();
        one.run_requested(clean(false));
        let seen = Observed { identity: (1, 7), last_failure: None, can_amcheck: true };
        for is_checked in [false, true] {
            one.0.observe(
                [("db".to_owned(), seen)].into(),
                BTreeMap::new(),
                FIRST_CHECK_MS * (1 + u64::from(is_checked)),
            );
            assert_eq!(one.at(0).age.is_some(), is_checked);
            if !is_checked {
                one.run(Lane::Scheduled, 2 * FIRST_CHECK_MS, clean(true));
            }
        }
    }

    #[test]
    fn damage_stays_with_a_database_that_is_replaced_and_put_back() {
        let mut one = Fixture::new();
        one.run_requested(inconsistent());
        // Takes the OIDs of the live and the replaced databases. Returns the damage reported for "db" and `SERVER`.
        let mut swap = |live: i64, kept: &[i64]| {
            let seen = |oid| Observed { identity: (oid, 7), last_failure: None, can_amcheck: false };
            let databases = [("db".to_owned(), seen(live)), (SERVER.to_owned(), seen(0))];
            let others = kept.iter().map(|oid| ((*oid, 7), "old".to_owned()));
            one.0.observe(databases.into(), others.collect(), 0);
            one.0.request(&["db".to_owned(), SERVER.to_owned()]);
            (0..2).for_each(|_| one.run(Lane::Urgent, 0, clean(false)));
            let report = one.0.report(0).databases;
            ["db", SERVER].map(|name| report[name].damage.clone())
        };
        let replaced = ["", "database old was damaged when it was replaced"];
        assert_eq!(swap(2, &[1]), replaced);
        assert_eq!(swap(2, &[1]), replaced);
        assert_eq!(swap(1, &[2]), ["index a fails amcheck", ""]);
        assert_eq!(swap(3, &[1, 2]), replaced);
        assert_eq!(swap(3, &[2]), ["", ""]);
    }

    #[test]
    fn amcheck_damage_is_not_cleared_by_a_page_check_or_an_older_check() {
        let mut one = Fixture::new();
        let older = one.0.begin(Lane::Scheduled, DAY_MS).unwrap();
        one.run_requested(inconsistent());
        one.0.finish(&older, &clean(true), DAY_MS);
        one.run_requested(clean(false));
        assert_eq!(one.at(0).damage, "index a fails amcheck");

        // After the member is cloned again, the damaged database is checked at once.
        one.observe(2, None);
        assert_eq!((one.at(0).age, one.at(0).pending), (None, true));
        one.run(Lane::Urgent, 0, clean(false));
        assert_eq!(one.at(0).damage, "");
    }
}
