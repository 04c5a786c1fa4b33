//! Reads PostgreSQL's log, and spools its audit records as hash-chained segments.
//!
//! The collector writes the segments first, and then replaces the state file. That file holds both the head of the
//! chain and the position in the log, so the two always advance together. After a crash, the collector therefore
//! rereads exactly those log lines whose records are not in the chain yet.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use prost::Message;
use reeve_database::{Server, marks};
use reeve_domain::Stamp;
use reeve_domain::group::usage::crashes::CrashLog;
use reeve_proto::audit_segment::{self, Head};
use reeve_proto::v1::AuditSegmentHeader;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use super::follow::{Batch, Cursor};
use super::interpret::{Interpreted, Interpreter};
use super::line::Line;
use super::names::{self, Redactor};
use super::spool::Spool;
use super::{Auditing, Problem, Record, error_counts, now, now_ms};
use crate::disk;
use crate::installation::Installation;
use crate::installation::settings::HostSettings;

const STATE_FILE: &str = "state.json";
const KEY_FILE: &str = "session-marks";
/// How often the position in the log is saved while the log lines produce no audit records. Such lines are cheap to
/// reread after a crash.
const SAVE_EVERY: Duration = Duration::from_secs(30);
const SEGMENT_BYTES: usize = 256 << 10;

/// The contents of `STATE_FILE`.
#[derive(Clone, Serialize, Deserialize)]
struct Saved {
    chain_id: String,
    sequence: u64,
    hash: Vec<u8>,
    cursor: Cursor,
    interpreter: Interpreter,
    problems: BTreeMap<String, (String, i64)>,
    /// The previous state file was lost, and the loss has not been recorded yet.
    was_lost: bool,
    /// Saved so that a restart of the agent does not resolve the alerts about crashes.
    #[serde(default)]
    crashes: CrashLog,
}

/// Saves the log position at which reading begins, and loads the key with which the agent marks its own sessions. Call
/// this before PostgreSQL starts and before the agent connects.
pub(crate) fn prepare(settings: &HostSettings) {
    if let Some(folder) = &settings.audit_dir {
        let saved = Saved::open(folder, &settings.data_dir.join("log"));
        marks::set_key(|| mark_key(folder), &saved.interpreter.marks);
    }
}

/// Reads or creates the key with which the agent marks its own sessions.
fn mark_key(folder: &Path) -> Vec<u8> {
    let path = folder.join(KEY_FILE);
    let stored = fs::read(&path).ok().filter(|bytes| bytes.len() == 32);
    stored.unwrap_or_else(|| {
        let secret = rand::random::<[u8; 32]>().to_vec();
        if let Err(error) = disk::write_durably(&path, &secret) {
            warn!(%error, "the key that marks the agent's sessions could not be saved");
        }
        secret
    })
}

/// Returns a predicate that takes a log file's name and size, and is true if the file has lines not yet spooled.
pub(crate) fn unread_files(folder: Option<&Path>) -> impl Fn(&str, u64) -> bool + use<> {
    let cursor = folder.and_then(Saved::read).map(|saved| saved.cursor);
    move |name: &str, bytes: u64| {
        let is_unread = |cursor: &Cursor| !cursor.has_finished(name, bytes);
        name.ends_with(".json") && cursor.as_ref().is_some_and(is_unread)
    }
}

impl Saved {
    fn read(folder: &Path) -> Option<Saved> {
        serde_json::from_slice(&fs::read(folder.join(STATE_FILE)).ok()?).ok()
    }

    fn write(&self, folder: &Path) -> io::Result<()> {
        disk::write_durably(&folder.join(STATE_FILE), &serde_json::to_vec(self)?)
    }

    /// Reads the state file. If the file is missing or unreadable, creates a state that starts at the end of
    /// PostgreSQL's log and continues the hash chain from the newest spooled segment.
    fn open(folder: &Path, logs: &Path) -> Saved {
        if let Some(saved) = Saved::read(folder) {
            return saved;
        }
        let spool = Spool::open(folder, u64::MAX);
        let newest = spool.newest().and_then(|sequence| spool.read(sequence).ok()?);
        let head = newest.and_then(|segment| {
            let header = AuditSegmentHeader::decode(segment.header.as_slice()).ok()?;
            Some((header.chain_id, header.sequence, audit_segment::hash(&segment.header)))
        });
        let new_chain = || (format!("{:032x}", rand::random::<u128>()), 0, Vec::new());
        let (chain_id, sequence, hash) = head.unwrap_or_else(new_chain);
        let saved = Saved {
            chain_id,
            sequence,
            hash,
            cursor: Cursor::at_end(logs),
            interpreter: Interpreter::new(now_ms()),
            problems: BTreeMap::new(),
            was_lost: sequence > 0 || folder.join(STATE_FILE).exists(),
            crashes: CrashLog::default(),
        };
        // A full disk must not keep PostgreSQL from starting. The collector's first round reports the problem.
        if let Err(error) = saved.write(folder) {
            warn!(%error, "the position in PostgreSQL's log could not be saved");
        }
        saved
    }
}

/// Reads an instance's log into the spool. Each instance has only one collector.
pub struct Collector {
    member: String,
    folder: PathBuf,
    spool: Spool,
    spool_bytes_max: u64,
    state: Saved,
    /// When `state` first changed after it was last saved.
    unsaved_since: Option<Instant>,
    /// Why the last round failed.
    obstacle: Option<String>,
}

impl Collector {
    /// Returns `None` if the instance has no audit folder.
    pub fn open(member: &str, installation: &Installation, auditing: &Auditing) -> Option<Collector> {
        let (settings, logs) = (installation.settings(), installation.own_log_folder());
        let bytes_max = settings.audit.max_spool_mb.saturating_mul(1 << 20);
        let folder = settings.audit_dir.as_ref()?;
        Some(Collector::open_in(member, folder, &logs, bytes_max, auditing))
    }

    pub(super) fn open_in(
        member: &str,
        folder: &Path,
        logs: &Path,
        spool_bytes_max: u64,
        auditing: &Auditing,
    ) -> Collector {
        let mut state = Saved::open(folder, logs);
        state.interpreter.databases = auditing.databases.clone();
        for (kind, problem) in state.problems.clone() {
            auditing.shared.lock().problems.entry(kind).or_insert(problem);
        }
        auditing.crashes.lock().merge(state.crashes.clone());
        Collector {
            member: member.to_owned(),
            folder: folder.to_owned(),
            spool: Spool::open(folder, state.sequence),
            spool_bytes_max,
            state,
            unsaved_since: None,
            obstacle: None,
        }
    }

    pub fn spool(&self) -> Spool {
        self.spool.clone()
    }

    /// Reads new lines and spools their records. This call blocks the thread. Returns whether more lines are waiting.
    pub fn round(&mut self, installation: &Installation, server: &Server, auditing: &Auditing) -> bool {
        let current = fs::read_to_string(installation.settings().data_dir.join("current_logfiles"));
        self.round_in(
            &|| installation.own_log_folder(),
            &current.unwrap_or_default(),
            // A session in a foreign database could make its owner's DROP DATABASE or CREATE DATABASE wait.
            &|database| match database != "postgres" && auditing.databases.is_foreign(database) {
                true => Vec::new(),
                false => names::read_catalog(server, database),
            },
            auditing,
        )
    }

    pub(super) fn round_in(
        &mut self,
        logs: &dyn Fn() -> PathBuf,
        current: &str,
        read_catalog: &dyn Fn(&str) -> Vec<String>,
        auditing: &Auditing,
    ) -> bool {
        let is_full = self.spool.bytes() >= self.spool_bytes_max;
        let result =
            self.collect(logs, current, is_full, Redactor::new(&auditing.names, read_catalog), auditing);
        let obstacle = match &result {
            Err(error) => Some(format!("PostgreSQL's log cannot be copied to the spool: {}", error.kind())),
            Ok(_) if is_full => {
                Some("the spool is full; PostgreSQL's log files are kept to be read later".to_owned())
            }
            Ok(_) => None,
        };
        match &obstacle {
            Some(detail) if obstacle != self.obstacle => auditing.report(Problem::SpoolFull.record(detail)),
            Some(detail) => auditing.renew(Problem::SpoolFull.name(), detail),
            None => {}
        }
        self.obstacle = obstacle;
        result.unwrap_or(false)
    }

    /// Does the work of one round. A failure leaves the state unchanged.
    fn collect(
        &mut self,
        logs: &dyn Fn() -> PathBuf,
        current: &str,
        is_full: bool,
        mut redactor: Redactor<'_>,
        auditing: &Auditing,
    ) -> io::Result<bool> {
        let (began, mut next, mut found) = (Instant::now(), self.state.clone(), Interpreted::default());
        let mut batch = Batch::default();
        if !is_full {
            let folder = logs();
            let read = next.cursor.advance(&folder, current);
            // A rebuild of this member moved the log files during the read. Discard the result and read again.
            if logs() != folder {
                return Ok(true);
            }
            batch = read?;
        }
        // `owners` maps each personal login to its person. The agent adds a login to the map before that login can
        // appear in the log. Copy the map after reading the lines, so that it covers every login in those lines.
        let (owners, reported) = {
            let shared = auditing.shared.lock();
            let mut owners = shared.owners.clone().unwrap_or_default();
            owners.extend(shared.requesters.clone());
            (owners, shared.reported.clone())
        };
        let (has_new_owner, has_more) = (next.interpreter.learn_owners(&owners), batch.has_more);
        if std::mem::take(&mut next.was_lost) {
            let detail =
                "the agent lost its position in PostgreSQL's log, and continues from the end of the log";
            found.records.push(Problem::LogLost.record(detail));
        }
        names::learn_from(&auditing.names, batch.lines.iter().flatten());
        let has_crashed = note_incidents(batch.lines.iter().flatten(), auditing);
        note_old_logins(batch.lines.iter().flatten(), auditing);
        let mut errors = Vec::new();
        for line in batch.lines {
            match line {
                Ok(line) => {
                    let tenant = error_counts::tenant_of_error(&line, &next.interpreter);
                    next.interpreter.read(&line, &mut redactor, &mut found);
                    errors.extend(tenant.map(|tenant| (tenant, line)));
                }
                Err(why) => found.push_counted(Problem::LogLost.record(why)),
            }
        }
        found.records.iter().for_each(|record| auditing.note(record));

        if next.cursor != self.state.cursor {
            self.unsaved_since.get_or_insert(began);
        }
        let taken = reported.len();
        found.records.extend(reported);
        let is_due = self.unsaved_since.is_some_and(|since| since.elapsed() >= SAVE_EVERY);
        if is_due || has_new_owner || has_crashed || !found.records.is_empty() {
            next.problems = auditing.shared.lock().problems.clone();
            next.crashes = auditing.crashes.lock().clone();
            self.save(&mut next, found.records)?;
        }
        // Count only now. If the save fails, the next round reads the same lines again.
        error_counts::count(&errors, &mut redactor, auditing);
        if !is_full {
            let until = if has_more { Stamp(next.interpreter.last_ms.unsigned_abs()) } else { now() };
            auditing.errors.lock().advance(until, now());
        }
        let mut shared = auditing.shared.lock();
        shared.reported.drain(..taken);
        if let Some(unsaved) = &mut shared.owners {
            unsaved.retain(|role, _| !owners.contains_key(role));
        }
        shared.requesters.retain(|id, requester| owners.get(id) != Some(requester));
        shared.changed.extend(found.changed);
        shared.read_until_ms = next.interpreter.last_ms;
        if !is_full && !has_more {
            shared.caught_up = Some(began);
        }
        self.state = next;
        Ok(has_more)
    }

    fn save(&mut self, next: &mut Saved, records: Vec<Record>) -> io::Result<()> {
        let mut head =
            Head { chain_id: next.chain_id.clone(), sequence: next.sequence, hash: next.hash.clone() };
        let mut sizes = Vec::new();
        for records in segments(records) {
            let (segment, sealed) = audit_segment::seal(&self.member, &head, now(), records, rand::random);
            sizes.push((sealed.sequence, self.spool.write(sealed.sequence, &segment)?));
            head = sealed;
        }
        (next.sequence, next.hash) = (head.sequence, head.hash);
        next.write(&self.folder)?;
        self.spool.commit(sizes);
        self.unsaved_since = None;
        Ok(())
    }
}

/// Notes the crashes and the failed changes of indexes, and returns whether there was a crash. Reading a line again
/// adds nothing.
fn note_incidents<'a>(lines: impl Iterator<Item = &'a Line>, auditing: &Auditing) -> bool {
    let mut has_crashed = false;
    for line in lines {
        if let Some(crash) = line.crash() {
            auditing.crashes.lock().add_crash(Stamp(line.time_ms.unsigned_abs()), crash);
            has_crashed = true;
        } else if line.is_failed_index_change() && !auditing.databases.is_foreign(&line.dbname) {
            auditing.failed_index_changes.lock().insert(line.dbname.clone());
        }
    }
    has_crashed
}

/// Notes when each old login last had a session, however short. Reading a line again changes nothing.
fn note_old_logins<'a>(lines: impl Iterator<Item = &'a Line>, auditing: &Auditing) {
    for line in lines.filter(|line| line.is_login_or_logout()) {
        if let Some(tenant) = auditing.databases.tenant_of_old_login(line) {
            let at = Stamp(line.time_ms.unsigned_abs());
            auditing.old_logins.lock().insert((tenant, line.user.clone()), at);
        }
    }
}

/// Splits records into small groups that each cover a single day.
fn segments(records: Vec<Record>) -> Vec<Vec<Record>> {
    let day = |record: &Record| record.time.as_ref().map(|time| time.seconds.div_euclid(86_400));
    let (mut groups, mut bytes) = (Vec::<Vec<Record>>::new(), 0);
    for record in records {
        bytes += record.encoded_len();
        match groups.last_mut() {
            Some(group) if bytes <= SEGMENT_BYTES && day(&group[0]) == day(&record) => group.push(record),
            _ => {
                bytes = record.encoded_len();
                groups.push(vec![record]);
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release_data::{RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, agent_folder};

    #[test]
    fn state_files_from_earlier_releases_can_be_read() {
        for (release, sequence) in [(RELEASE_0_2, 12), (RELEASE_0_3, 23), (RELEASE_0_4, 17)] {
            let saved = Saved::read(&agent_folder(release, "vn-1").path().join("audit")).unwrap();
            assert_eq!((saved.sequence, saved.hash.len(), saved.was_lost), (sequence, 32, false));
        }
    }
}
