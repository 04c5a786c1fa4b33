//! The state that a member's tasks share, and the member's main loop. The loop reads the group's topology and picks a
//! goal, such as leading the group or following the primary.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::Error;
use reeve_database::server::settings::OF_WAL_RECEIVER;
use reeve_domain::group::replication::Role;
use reeve_domain::group::replication::unlogged::Scan;
use reeve_proto::v1::replication_report::Standby;
use reeve_proto::v1::{self, MemberRole, ReplicationReport};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Status;
use super::lease::Lease;
use super::reverted::PositionFile;
use super::saved::{Stage, Store};
use super::standby::history::LEFT_HISTORY;
use super::standby::upstream::Upstream;
use super::sync::Answer;
use super::topology::{Phase, Topology, slot_name};
use crate::admission::Admission;
use crate::handle::Host;
use crate::members::MemberSettings;
use crate::mode::Mode;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The value of `synchronous_standby_names` on a standby. It lists a name that no member can have.
///
/// Commits wait for standbys only once the checkpointer has seen a non-empty value. Setting this placeholder in
/// advance makes commits wait as soon as the standby is promoted.
const NO_STANDBY: &str = "ANY 1 (\"no standby\")";

pub(super) struct Member {
    pub name: String,
    pub agent_dir: PathBuf,
    pub host: Host,
    pub admission: Admission,
    pub store: Store,
    pub lease: Lease,
    pub positions: PositionFile,
    /// The registry's latest answer, which may not be saved yet.
    pub answers: watch::Sender<Option<Answer>>,
    pub status: watch::Sender<Status>,
    /// Notified when a change should be reported to the registry at once.
    pub report_changed: Notify,
    /// Runs the tasks that renew the lease, so that the agent's other work cannot delay them.
    pub lease_thread: Handle,
    pub memory: Mutex<Memory>,
}

/// State that is not saved, and so is lost when the agent restarts.
#[derive(Default)]
pub(super) struct Memory {
    report: ReplicationReport,
    /// The current error of each failing activity.
    errors: BTreeMap<&'static str, String>,
    /// Why the member is unhealthy, keyed by the check that found the fault.
    pub faults: BTreeMap<&'static str, String>,
    /// `ALTER SYSTEM` has overridden a setting that durability depends on, and the override may still be in force.
    pub has_overrides: bool,
    /// Set on a standby, as `((lsn, starts), since)`. `lsn` is the last received LSN, and `starts` is how often
    /// PostgreSQL was started. `since` is when this agent first saw these two values.
    pub received: Option<((Option<u64>, u32), Instant)>,
    /// The member's last clone failed because the primary has a damaged page.
    pub is_source_damaged: bool,
    /// When the member last stopped being the primary.
    pub demoted_at: Option<Instant>,
    /// The WAL senders that a shutdown waits for. If the list is empty, the shutdown waits for all WAL senders.
    pub awaited_senders: Vec<i32>,
    /// Whether a shutdown also waits for the last WAL to be archived.
    pub awaits_archiver: bool,
    /// Set if this standby's `wal_level` is too low, or if an operator has turned `hot_standby_feedback` off.
    pub cannot_sync_slots: bool,
    /// The last scan for unlogged tables, and when it began.
    pub unlogged: Option<(Instant, Scan)>,
}

/// The state that a member is trying to reach. The member's work is cancelled only when the goal changes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    RunAsSoleMember,
    Lead { epoch: u64 },
    Elect { epoch: u64 },
    Follow { epoch: u64, leader: String, reinit: u64 },
    Leave,
}

impl Member {
    pub(super) async fn run(self: Arc<Member>) {
        let mut answers = self.answers.subscribe();
        answers.mark_changed();
        loop {
            let topology = self.topology();
            let goal = self.goal(&topology);
            self.begin(&goal, topology.epoch);
            let next = tokio::select! {
                never = self.pursue(&goal) => match never {},
                next = self.save_until_goal_changes(&goal, &mut answers) => next,
            };
            self.store.settle().await;
            // Demote before saving: a stalled disk must not keep a deposed primary running.
            if !next.is_led_here() {
                self.demote().await;
            }
            if !self.save_topology(next).await {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn goal(&self, topology: &Topology) -> Goal {
        let epoch = topology.epoch;
        match (topology.phase, &topology.upstream) {
            (Phase::Removed, _) => Goal::Leave,
            (Phase::Electing, _) => Goal::Elect { epoch },
            (_, Some(leader)) => {
                Goal::Follow { epoch, leader: leader.clone(), reinit: topology.reinit_revision }
            }
            _ if self.runs_standalone(topology) => Goal::RunAsSoleMember,
            _ => Goal::Lead { epoch },
        }
    }

    /// Whether this member can run as its group's only member. A fenced primary cannot, even after its last standby is
    /// removed. It must first win an election.
    fn runs_standalone(&self, topology: &Topology) -> bool {
        let saved = self.store.get();
        let was_fenced = saved.has_had_standbys && self.host.installation().has_standby_signal();
        topology.is_single_member() && saved.stage == Stage::Open && !was_fenced
    }

    /// Starts a new goal. The member begins to report the new epoch only here, after all work for an older epoch has
    /// been cancelled.
    fn begin(&self, goal: &Goal, epoch: u64) {
        if *goal != Goal::RunAsSoleMember {
            info!(?goal, "the group's topology has changed");
        }
        self.memory.lock().errors.clear();
        self.edit_report(|report| {
            report.epoch = epoch;
            (report.position, report.shutdown_lsn) = (None, None);
            report.promotion_failed = false;
        });
    }

    async fn pursue(self: &Arc<Member>, goal: &Goal) -> Infallible {
        if !matches!(goal, Goal::RunAsSoleMember | Goal::Lead { .. }) {
            self.demote().await;
        }
        match goal {
            Goal::RunAsSoleMember => self.run_standalone().await,
            Goal::Lead { .. } => self.lead().await,
            Goal::Elect { .. } => self.take_part_in_election().await,
            Goal::Follow { .. } => self.follow().await,
            Goal::Leave => self.leave().await,
        }
    }

    async fn save_until_goal_changes(
        &self,
        goal: &Goal,
        answers: &mut watch::Receiver<Option<Answer>>,
    ) -> Topology {
        loop {
            // The sender lives as long as `self`.
            let _ = answers.changed().await;
            let Some(answer) = answers.borrow_and_update().clone() else {
                continue;
            };
            if self.goal(&answer.topology) != *goal {
                return answer.topology;
            }
            let epoch = answer.topology.epoch;
            if answer.topology != self.topology() && self.save_topology(answer.topology).await {
                // A new epoch normally starts a new goal. The exception is a member that runs alone.
                self.edit_report(|report| report.epoch = epoch);
            }
        }
    }

    async fn save_topology(&self, topology: Topology) -> bool {
        let saved = self.store.update(|saved| saved.topology = topology).await;
        self.lease.set_length(self.store.get().topology.lease_ms);
        let saved = saved.map_err(|error| Error::from(error).of("the group's topology cannot be saved"));
        self.note("save", saved).is_some()
    }

    async fn leave(&self) -> Infallible {
        self.persist("stop", async || self.stop_standby().await).await;
        self.set_role(MemberRole::Stopped);
        let data_dir = self.host.settings().data_dir.display();
        warn!(%data_dir, "this agent was removed from its group or revoked; PostgreSQL stays stopped and its data is kept");
        std::future::pending().await
    }

    /// The last topology that was saved.
    pub(super) fn topology(&self) -> Topology {
        self.store.get().topology.clone()
    }

    /// The settings of a standby that follows no primary.
    pub(super) fn passive_settings(&self) -> MemberSettings {
        MemberSettings {
            peers: self.topology().peer_names(),
            synchronous_standby_names: NO_STANDBY.to_owned(),
            keeps_certificate: self.topology().keeps_certificate,
            ..MemberSettings::default()
        }
    }

    /// The settings of a standby that streams from the topology's leader.
    pub(super) fn following_settings(&self) -> Result<MemberSettings, Error> {
        let conninfo = Upstream::of(&self.topology(), &self.host)?.conninfo(&self.name);
        Ok(MemberSettings {
            // Use short timeouts, because a dead connection holds the replication slot until the primary notices the
            // failure.
            // `wal_sender_timeout` alone is not enough: an exiting walsender ignores it while it writes its last
            // message, and a checkpoint may be waiting for that walsender.
            primary_conninfo: format!(
                "{conninfo} options='{OF_WAL_RECEIVER} -c wal_sender_timeout=5s -c tcp_user_timeout=5s'"
            ),
            primary_slot_name: slot_name(&self.name),
            syncs_slots: self.syncs_slots(),
            ..self.passive_settings()
        })
    }

    /// Whether PostgreSQL is a primary, assuming that it is running.
    pub(super) fn may_be_primary(&self) -> bool {
        self.store.get().stage != Stage::Passive
    }

    /// If PostgreSQL may be a primary, kills it and makes sure that it next starts as a standby.
    pub(super) async fn demote(&self) {
        if !self.may_be_primary() {
            return;
        }
        self.status.send_modify(|status| status.is_open = false);
        self.persist("stop", async || self.host.postmaster().kill().await).await;
        self.memory.lock().demoted_at = Some(Instant::now());
        self.set_role(MemberRole::Stopped);
        self.persist("stop", async || {
            self.host.set_mode(Mode::Closed).await?;
            self.lease.release()?;
            if self.host.installation().has_data() {
                self.host.installation().write_standby_signal()?;
            }
            Ok(self.store.update(|saved| saved.stage = Stage::Passive).await?)
        })
        .await;
    }

    /// Repeats an activity until it succeeds. Until then, the member's report includes the latest error.
    pub(super) async fn persist<T, F>(&self, activity: &'static str, attempt: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match self.note(activity, attempt().await) {
                Some(done) => return done,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Records an activity's result. An error is logged once, and stays in the member's report until the activity
    /// succeeds or the goal changes.
    pub(super) fn note<T>(&self, activity: &'static str, result: Result<T, Error>) -> Option<T> {
        let mut memory = self.memory.lock();
        match &result {
            Ok(_) => drop(memory.errors.remove(activity)),
            Err(error) => {
                if memory.errors.insert(activity, error.to_string()) != Some(error.to_string()) {
                    drop(memory);
                    warn!(activity, %error, "a replication task failed");
                }
            }
        }
        result.ok()
    }

    pub(super) fn report(&self) -> ReplicationReport {
        let left_history_at = self.left_history_at();
        let (lease_ms, admitted_revision) = (self.lease.longest_ms(), self.admission.confirmed());
        let (saved, memory) = (self.store.get(), self.memory.lock());
        let texts = memory.faults.values().chain(memory.errors.values());
        let diverged = left_history_at.map(|_| LEFT_HISTORY);
        let errors: Vec<&str> = diverged.into_iter().chain(texts.map(String::as_str)).collect();
        ReplicationReport {
            unhealthy: left_history_at.is_some() || !memory.faults.is_empty(),
            left_history_at,
            error: errors.join("; "),
            lease_ms,
            admitted_revision,
            needed_wal_mb: self.host.members().needed_wal_mb(),
            peers: saved.topology.peer_names(),
            reinit_revision: saved.reinit_done,
            unlogged: memory.unlogged.as_ref().map(|(began, scan)| v1::replication_report::Unlogged {
                age_ms: began.elapsed().as_millis() as u64,
                ..reeve_convert::replication::unlogged_scan(scan)
            }),
            diverged: saved.diverged.as_ref().map(|wal| v1::DivergedWal {
                path: wal.path.display().to_string(),
                timeline: wal.timeline,
                from_lsn: wal.from_lsn,
                bytes: wal.bytes,
                commits: wal.commits,
            }),
            ..memory.report.clone()
        }
    }

    pub(super) fn edit_report(&self, edit: impl FnOnce(&mut ReplicationReport)) {
        let decisive = |r: &ReplicationReport| {
            let streaming = r.standbys.iter().filter(|standby| standby.streaming).count();
            let election = (r.position, r.shutdown_lsn, r.promotion_failed);
            (r.epoch, r.role, r.quorum_revision, streaming, election)
        };
        let has_standbys = !self.store.get().topology.peers.is_empty();
        let report = &mut self.memory.lock().report;
        let before = decisive(report);
        edit(report);
        if decisive(report) != before {
            self.report_changed.notify_one();
        }
        self.status.send_modify(|status| {
            status.role = match report.role() {
                MemberRole::Unspecified | MemberRole::Stopped => Role::Stopped,
                MemberRole::Primary => Role::Primary,
                MemberRole::Standby => Role::Standby,
                MemberRole::Cloning => Role::Cloning,
                MemberRole::Rewinding => Role::Rewinding,
            };
            status.epoch = report.epoch;
            (status.has_standbys, status.quiet_ms) = (has_standbys, report.quiet_ms);
            status.streaming &= report.role() == MemberRole::Standby;
        });
    }

    /// Sets the role, and clears the report fields that belong to the previous role. A new primary's report lists
    /// every other member from the start, because the registry treats an unlisted standby as stalled.
    pub(super) fn set_role(&self, role: MemberRole) {
        let peers = self.topology().peer_names();
        self.edit_report(|report| {
            if report.role() != role {
                *report = ReplicationReport {
                    role: role as i32,
                    epoch: report.epoch,
                    timeline: report.timeline,
                    lsn: report.lsn,
                    promotion_failed: report.promotion_failed,
                    ..ReplicationReport::default()
                };
            }
            if role == MemberRole::Primary && report.standbys.is_empty() {
                let standby = |name| Standby { name, ..Standby::default() };
                report.standbys = peers.into_iter().map(standby).collect();
            }
        });
    }
}
