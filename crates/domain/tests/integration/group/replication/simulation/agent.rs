//! A model of one host: its agent, the guard that kills a primary whose lease has expired, and their files.
//!
//! The agent takes one small step at a time, so that a fault can occur between any two steps. In this file, the
//! "leader" is the group's primary, or the member that is being promoted to primary.

use std::collections::BTreeMap;

use reeve_domain::group::replication::{LEASE_MS, Position, RENEW_EVERY_MS, Report, Role, StandbyStatus};
use reeve_domain::ids::{Epoch, Revision};
use reeve_domain::values::Name;

use super::postgres::{Lineage, Postgres, Process, Quorum, RECORD_BYTES, Record, lineage, lsn};
use super::registry::{Stage, Topology, member_name};
use super::{HOSTS, Random};

const CALL_TIMEOUT_MS: u64 = 1_500;
/// The agent kills a PostgreSQL that has not answered for this long. A long lease extends this time on a primary.
const UNRESPONSIVE_MS: u64 = 5_000;

/// A bug that a test deliberately puts into the agent, to show that the simulation's checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    IgnoresLease,
    /// The agent reports its WAL position before replay has ended. The position omits the WAL that is not yet replayed.
    ReportsBeforeReplayEnds,
    /// The agent reports a shorter lease while its deadline still comes from the longer one.
    ReportsShorterLeaseEarly,
}

#[derive(Debug, Default)]
pub struct Host {
    pub index: usize,
    pub bug: Option<Bug>,
    /// This host's clock, in milliseconds.
    pub now: u64,
    pub postgres: Postgres,
    pub saved: Saved,
    pub agent: Agent,
    /// When the primary's lease expires. Both the registry's answers and the standbys' acknowledgements extend it.
    pub deadline: u64,
    pub is_guard_armed: bool,
    /// Whether the agent's last step failed to notice that the local WAL has diverged from the leader's WAL. This
    /// happens when both histories use the same timeline number.
    pub is_misled: bool,
}

/// The agent's state on disk, which survives a restart.
#[derive(Debug, Default)]
pub struct Saved {
    pub epoch: Epoch,
    pub wal_epoch: Epoch,
    pub quorum: Quorum,
    pub is_only_member: bool,
    pub reinit: Revision,
    /// 0 until the registry has answered.
    pub lease_ms: u64,
}

/// The agent's state in memory, which is lost in a restart.
#[derive(Debug, Default)]
pub struct Agent {
    topology: Option<Topology>,
    call: Option<Call>,
    next_call: u64,
    /// On a standby: the length of its WAL, and when the agent first saw that length.
    received: Option<(usize, u64)>,
    /// A clone or rewind that is under way, and when it ends.
    copy: Option<(Role, u64)>,
    unresponsive_since: Option<u64>,
    /// The length of the lease that set the deadline. A new agent derives it from the deadline.
    last_lease_ms: Option<u64>,
    pub failed_epoch: Option<Epoch>,
    primary: Supervision,
}

#[derive(Clone, Copy, Debug)]
struct Call {
    sent: u64,
    role: Role,
}

/// The state that the agent tracks while PostgreSQL is a primary.
#[derive(Debug, Default)]
struct Supervision {
    /// For each recent heartbeat: the time at which it began, and the length of the WAL after it was written.
    heartbeats: Vec<(u64, usize)>,
    /// For each standby: the last time at which it had flushed the newest heartbeat.
    current_at: [Option<u64>; HOSTS],
    /// The agent reports a new quorum as confirmed once the quorum's standbys have flushed the WAL up to this length.
    marker: Option<usize>,
    confirmed: Option<Revision>,
}

impl Host {
    pub fn leader(&self) -> Option<usize> {
        self.agent.topology.as_ref()?.leader
    }

    fn lease_ms(&self) -> u64 {
        self.saved.lease_ms.max(LEASE_MS)
    }

    fn renew(&mut self, start: u64) {
        let length = self.lease_ms();
        if start + length > self.deadline {
            (self.deadline, self.agent.last_lease_ms) = (start + length, Some(length));
        }
    }

    fn reported_lease_ms(&mut self) -> u64 {
        let last = *self.agent.last_lease_ms.get_or_insert(self.deadline.saturating_sub(self.now));
        match self.bug {
            Some(Bug::ReportsShorterLeaseEarly) => self.lease_ms(),
            _ => self.lease_ms().max(last),
        }
    }

    /// Kills a primary whose lease has expired. In this model, the guard acts as late as the protocol allows.
    pub fn run_guard(&mut self) {
        let is_expired = self.is_guard_armed && self.now >= self.deadline;
        if is_expired && self.bug != Some(Bug::IgnoresLease) && self.postgres.primary().is_some() {
            self.postgres.kill();
        }
    }

    /// The report to send now, if one is due.
    pub fn call(&mut self, is_frozen: bool) -> Option<Report> {
        let is_waiting = (self.agent.call).is_some_and(|call| self.now < call.sent + CALL_TIMEOUT_MS);
        if is_waiting || self.now < self.agent.next_call {
            return None;
        }
        let report = self.report(is_frozen);
        let is_steady = (self.agent.topology.as_ref()).is_some_and(|known| known.stage == Stage::Steady);
        self.agent.next_call = self.now + if is_steady { RENEW_EVERY_MS } else { 150 };
        self.agent.call = Some(Call { sent: self.now, role: report.role });
        Some(report)
    }

    pub fn receive(&mut self, sent: u64, topology: Topology) {
        let Some(call) = self.agent.call.take_if(|call| call.sent == sent) else {
            return;
        };
        if topology.epoch < self.saved.epoch {
            return;
        }
        (self.saved.epoch, self.saved.lease_ms) = (topology.epoch, topology.lease_ms);
        self.saved.is_only_member = topology.members == [self.index] && topology.stage == Stage::Steady;
        if topology.leader == Some(self.index) {
            self.saved.quorum = topology.quorum.clone();
            if topology.has_primary() && call.role == Role::Primary {
                self.renew(call.sent);
                self.is_guard_armed = !topology.quorum.standbys.is_empty();
            }
        }
        self.agent.topology = Some(topology);
    }

    fn report(&mut self, is_frozen: bool) -> Report {
        let lease_ms = self.reported_lease_ms();
        let (postgres, agent) = (&self.postgres, &mut self.agent);
        let mut report = Report {
            lease_ms,
            epoch: self.saved.epoch,
            timeline: postgres.timeline(),
            promotion_failed: agent.failed_epoch == Some(self.saved.epoch),
            ..Report::default()
        };
        match &postgres.process {
            Process::Down if !postgres.standby_signal && !self.saved.is_only_member => {
                report.role = Role::Primary
            }
            Process::Down => {
                report.role = agent.copy.map_or(Role::Stopped, |(role, _)| role);
                report.shutdown_lsn = postgres.shutdown_lsn;
            }
            Process::Standby if is_frozen => report.role = Role::Standby,
            Process::Standby => {
                let records = postgres.wal.len();
                agent.received.take_if(|(seen, _)| *seen != records);
                report.role = Role::Standby;
                report.quiet_ms = self.now - agent.received.get_or_insert((records, self.now)).1;
                let is_electing =
                    (agent.topology.as_ref()).is_some_and(|known| known.stage == Stage::Electing);
                if is_electing && postgres.upstream.is_none() && postgres.is_consistent() {
                    let is_early = self.bug == Some(Bug::ReportsBeforeReplayEnds);
                    let unreplayed = if is_early { self.now as usize % 16 } else { 0 };
                    report.position = Some(Position {
                        wal_epoch: self.saved.wal_epoch,
                        lsn: lsn(records.saturating_sub(unreplayed)),
                    });
                }
            }
            Process::Primary(_) => {
                report.role = Role::Primary;
                report.quorum_revision = agent.primary.confirmed;
                report.standbys = self.standbys();
            }
        }
        report
    }

    fn standbys(&self) -> BTreeMap<Name, StandbyStatus> {
        let members = self.agent.topology.iter().flat_map(|known| &known.members);
        let status = |at: usize| {
            let flushed = self.postgres.primary().and_then(|primary| primary.flushed[at]);
            let lag = (self.postgres.wal.len() - flushed.unwrap_or(0)) as u64 * RECORD_BYTES;
            StandbyStatus {
                streaming: flushed.is_some(),
                stalled_ms: self.agent.primary.current_at[at].map_or(0, |since| self.now - since),
                flush_lag_bytes: lag,
                replay_lag_bytes: lag,
            }
        };
        let standbys = members.filter(|at| **at != self.index);
        standbys.map(|at| (member_name(*at), status(*at))).collect()
    }

    /// Takes one step towards the topology that the registry last sent.
    /// `source` is the leader's WAL, if the leader runs as a primary and can be reached.
    pub fn step(&mut self, is_frozen: bool, source: Option<&[Record]>, random: &mut Random) {
        self.is_misled = false;
        if is_frozen {
            let since = *self.agent.unresponsive_since.get_or_insert(self.now);
            let extra = if self.postgres.primary().is_some() { self.lease_ms() - LEASE_MS } else { 0 };
            if self.now >= since + UNRESPONSIVE_MS + extra {
                self.postgres.kill();
            }
            return;
        }
        self.agent.unresponsive_since = None;
        if self.postgres.primary().is_some() {
            self.keep_lease(random);
        } else {
            self.agent.primary = Supervision::default();
        }
        if matches!(self.postgres.process, Process::Down) {
            self.agent.received = None;
            if !self.postgres.standby_signal {
                return self.handle_stopped_primary();
            }
        }
        let Some(topology) = self.agent.topology.take() else {
            return;
        };
        match (&self.postgres.process, topology.leader) {
            (Process::Primary(_), Some(leader)) if leader == self.index => self.lead(&topology, random),
            (Process::Primary(_), _) => self.postgres.kill(),
            (_, Some(leader)) if leader != self.index => self.follow(&topology, source, random),
            _ => self.stand_for_election(&topology, random),
        }
        self.agent.topology = Some(topology);
    }

    fn handle_stopped_primary(&mut self) {
        self.is_guard_armed = false;
        if self.saved.is_only_member {
            self.postgres.start_primary(Quorum::default());
        } else {
            self.postgres.standby_signal = true;
            self.agent.next_call = 0;
        }
    }

    /// Writes heartbeats to the WAL. Each heartbeat that the quorum has flushed extends the lease.
    fn keep_lease(&mut self, random: &mut Random) {
        let (now, lease_ms, tracked) = (self.now, self.lease_ms(), &mut self.agent.primary);
        let is_due = (tracked.heartbeats.last()).is_none_or(|(began, _)| now >= began + RENEW_EVERY_MS);
        let Some(primary) = self.postgres.primary().filter(|primary| !primary.is_stopping) else {
            return;
        };
        let quorum = &self.saved.quorum;
        let flushed = (tracked.heartbeats.iter())
            .rfind(|(_, records)| quorum.acks > 0 && primary.has_flushed(quorum, *records));
        let renewal = flushed.map(|(began, _)| *began);
        let newest = tracked.heartbeats.last().map(|(_, records)| *records);
        for (current_at, flushed) in tracked.current_at.iter_mut().zip(primary.flushed) {
            if current_at.is_none() || (flushed.is_some() && flushed >= newest) {
                *current_at = Some(now);
            }
        }
        if is_due {
            tracked.heartbeats.retain(|(began, _)| began + lease_ms > now);
            (tracked.heartbeats).push((now, self.postgres.append(random.below(u64::MAX))));
        }
        if let Some(began) = renewal {
            self.renew(began);
        }
    }

    fn lead(&mut self, topology: &Topology, random: &mut Random) {
        let (records, tracked) = (self.postgres.wal.len(), &mut self.agent.primary);
        let Some(primary) = self.postgres.primary_mut() else {
            return;
        };
        let has_lease = self.now < self.deadline || topology.quorum.standbys.is_empty();
        if primary.is_stopping {
            if random.one_in(2) {
                self.postgres.kill();
                self.postgres.standby_signal = true;
                self.postgres.shutdown_lsn = Some(lsn(records - 1));
                self.agent.next_call = 0;
            }
        } else if topology.stage == Stage::Switchover {
            if !std::mem::take(&mut primary.admits_tenants) {
                self.postgres.shut_down(random.below(u64::MAX));
            }
        } else if primary.quorums.last() != Some(&topology.quorum) {
            primary.quorums.push(topology.quorum.clone());
            (tracked.marker, tracked.confirmed) = (None, None);
        } else if primary.quorums.len() > 1 {
            if random.one_in(2) {
                primary.quorums.remove(0);
            }
        } else if topology.stage == Stage::Steady && !primary.admits_tenants && has_lease {
            primary.admits_tenants = true;
        } else if let Some(marker) = tracked.marker {
            if primary.has_flushed(&topology.quorum, marker) {
                tracked.confirmed = Some(Revision(topology.quorum.revision));
            }
        } else {
            tracked.marker = Some(self.postgres.append(random.below(u64::MAX)));
        }
    }

    /// Runs during an election, or when this member is the leader and is not yet running as a primary.
    fn stand_for_election(&mut self, topology: &Topology, random: &mut Random) {
        let postgres = &mut self.postgres;
        self.agent.copy = None;
        let is_candidate = topology.stage == Stage::Promoting;
        if is_candidate && self.saved.wal_epoch == topology.epoch {
            // A second promotion in one epoch would begin a timeline that the registry does not know.
            self.agent.failed_epoch = Some(topology.epoch);
        }
        if postgres.upstream.take().is_some() {
            return;
        }
        if matches!(postgres.process, Process::Down) {
            self.start_standby(random);
        } else if is_candidate && self.agent.failed_epoch != Some(topology.epoch) {
            self.saved.wal_epoch = topology.epoch;
            (self.deadline, self.is_guard_armed, self.agent.last_lease_ms) = (0, false, None);
            postgres.promote(topology.quorum.clone(), random.below(u64::MAX));
        }
    }

    fn start_standby(&mut self, random: &mut Random) {
        if !self.postgres.wal.is_empty() && random.one_in(4) {
            (self.postgres.process, self.postgres.shutdown_lsn) = (Process::Standby, None);
        }
    }

    fn follow(&mut self, topology: &Topology, source: Option<&[Record]>, random: &mut Random) {
        let postgres = &mut self.postgres;
        if let Some((_, ends)) = self.agent.copy {
            match source {
                Some(_) if self.now < ends => return,
                Some(source) => {
                    postgres.wal = source[..=random.index(source.len())].to_vec();
                    postgres.consistent_at = source.len();
                    (self.saved.wal_epoch, self.saved.reinit) = (topology.epoch, topology.reinit);
                }
                None => {}
            }
            self.agent.copy = None;
            return;
        }
        let needs_clone = postgres.wal.is_empty()
            || topology.reinit > self.saved.reinit
            || (topology.abandoned.iter()).any(|epoch| *epoch >= self.saved.wal_epoch);
        let copy = match source {
            None if needs_clone => {
                postgres.upstream = None;
                return;
            }
            Some(_) if needs_clone => Some(Role::Cloning),
            Some(source) if lineage(&postgres.wal, source) == Lineage::Diverged => Some(Role::Rewinding),
            _ => None,
        };
        if let Some(role) = copy {
            postgres.erase();
            self.agent.copy = Some((role, self.now + random.below(2_000)));
        } else if postgres.upstream != topology.leader {
            postgres.upstream = topology.leader;
        } else if matches!(postgres.process, Process::Down) {
            self.start_standby(random);
        } else if let Some(source) = source {
            self.is_misled = lineage(&postgres.wal, source) == Lineage::TimelineReused;
            self.saved.wal_epoch = topology.epoch;
        }
    }
}
