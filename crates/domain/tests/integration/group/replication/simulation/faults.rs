//! Injects faults and operators' commands.

use reeve_domain::group::replication::commands::{Action, switchover_target};
use reeve_domain::group::replication::{Blocker, Decision, LEASE_MS, Phase, Report};

use super::agent::Agent;
use super::registry::{member_index, member_name};
use super::world::World;
use super::{HOSTS, Random};
use crate::group::replication::fixture::failover;

/// The registry's index in the arrays that have one entry per host and a last entry for the registry.
pub const REGISTRY: usize = HOSTS;

/// When each fault ends. The times are by the simulation's clock, not by a host's clock.
#[derive(Default)]
pub struct Faults {
    /// Until this time, the host is powered off or frozen. The registry's entry means that the registry has no quorum.
    pub host_stopped_until: [u64; HOSTS + 1],
    pub agent_down_until: [u64; HOSTS],
    /// Until this time, the host's guard cannot kill a primary whose lease has expired. This models a frozen host that
    /// resumes PostgreSQL before it resumes the guard.
    pub guard_late_until: [u64; HOSTS],
    /// Network cuts, indexed by sender and then by receiver.
    pub cut_until: [[u64; HOSTS + 1]; HOSTS + 1],
    /// Until this time, the network loses, delays and reorders some of the agents' reports and the registry's answers.
    pub unreliable_until: u64,
    /// Ticks between two faults, on average.
    interval: u64,
    may_lose_data: bool,
    pub has_lost_data: bool,
    /// Whether an operator keeps lengthening and shortening the lease.
    pub changes_lease: bool,
}

impl Faults {
    pub fn new(random: &mut Random) -> Faults {
        Faults { interval: 5 + random.below(30), may_lose_data: random.one_in(3), ..Faults::default() }
    }
}

impl World {
    /// Sometimes injects one fault. Faults are likelier while the primary or the quorum is changing. They most often
    /// hit the primary, or the member that is being promoted.
    pub fn inject_fault(&mut self) {
        if self.faults.changes_lease && self.random.one_in(40) {
            let length_ms = [LEASE_MS, 6_000, 10_000][self.random.index(3)];
            self.command(Action::SetLease { length_ms });
        }
        self.fail_over_unreachable_primary();
        let replication = &self.registry.replication;
        let is_changing = matches!(replication.phase, Phase::Promoting { .. } | Phase::Switchover { .. })
            || replication.quorums.len() > 1;
        if !self.random.one_in(self.faults.interval / if is_changing { 3 } else { 1 } + 2) {
            return;
        }
        let members = self.registry.members();
        let other = members[self.random.index(members.len())];
        let victim = match replication.leader(&self.registry.group) {
            Some(leader) if self.random.one_in(2) => member_index(leader),
            _ => members[self.random.index(members.len())],
        };
        let longest = [1_000, 6_000, 15_000][self.random.index(3)];
        let until = self.now + self.random.below(longest);
        let fault = match self.random.below(20) {
            0..=8 => self.break_host(victim, until),
            9..=14 => self.break_network(victim, other, until),
            _ => return self.operate(other),
        };
        self.log(format!("{victim} (other {other}, until {until}): {fault}"));
    }

    /// Sometimes cuts a running primary off from the registry and requests a failover. The primary cannot be told to
    /// stop, so only the expiry of its lease prevents two writers.
    fn fail_over_unreachable_primary(&mut self) {
        let primary = self.registry.primary();
        let is_quiet = |report: &Report| report.quiet_ms > LEASE_MS;
        let has_one_lease = self.registry.seen.reports.values().any(is_quiet)
            || self.registry.decision == Decision::Wait(Blocker::PrimaryStillStreams);
        if has_one_lease && self.admits_tenants(primary) && self.random.one_in(30) {
            let until = self.now + 2 * self.registry.replication.lease.in_force_ms;
            let cut_until = &mut self.faults.cut_until;
            (cut_until[primary][REGISTRY], cut_until[REGISTRY][primary]) = (until, until);
            self.log(format!("{primary} (until {until}): cut from the registry"));
            self.command(failover(None, false));
        }
    }

    fn break_host(&mut self, victim: usize, until: u64) -> &'static str {
        if !self.is_host_running(victim) {
            return "already stopped";
        }
        let (host, faults) = (&mut self.hosts[victim], &mut self.faults);
        match self.random.below(10) {
            0 => {
                host.agent = Agent::default();
                faults.agent_down_until[victim] = until;
                "agent killed"
            }
            1 => {
                faults.agent_down_until[victim] = until;
                "agent frozen"
            }
            2 | 3 => {
                host.postgres.kill();
                (host.agent, host.deadline, host.is_guard_armed) = (Agent::default(), 0, false);
                faults.host_stopped_until[victim] = until;
                "power lost"
            }
            4 => {
                faults.host_stopped_until[victim] = until;
                // Delay the guard only under synchronous replication. If commits do not wait for standbys, Reeve does
                // not promise a single writer while the guard is late.
                let quorums = host.postgres.primary().into_iter().flat_map(|primary| &primary.quorums);
                if quorums.chain([&host.saved.quorum]).all(|quorum| quorum.synchronous) {
                    faults.guard_late_until[victim] = until + 500;
                    faults.agent_down_until[victim] = until + 500;
                }
                "host frozen"
            }
            5 => {
                host.postgres.frozen_until = until;
                "PostgreSQL frozen"
            }
            6 if !host.saved.is_only_member => {
                host.postgres.shut_down(self.random.below(u64::MAX));
                "clean stop"
            }
            7 if faults.may_lose_data => {
                host.postgres.erase();
                faults.has_lost_data = true;
                "data directory lost"
            }
            8 if host.postgres.primary().is_none() => {
                host.agent.failed_epoch = Some(host.saved.epoch);
                "promotion fails"
            }
            _ => {
                host.postgres.kill();
                "PostgreSQL killed"
            }
        }
    }

    fn break_network(&mut self, victim: usize, other: usize, until: u64) -> &'static str {
        let faults = &mut self.faults;
        let (fault, cut_off, peers) = match self.random.below(9) {
            0 => {
                faults.unreliable_until = until;
                return "unreliable network";
            }
            1 => {
                self.registry.change_leader();
                return "new registry leader";
            }
            2 => {
                faults.host_stopped_until[REGISTRY] = until;
                self.registry.change_leader();
                return "registry outage";
            }
            3 => {
                faults.cut_until[REGISTRY][victim] = until;
                return "answers lost";
            }
            4 => {
                faults.cut_until[victim][other] = until;
                return "cut off from the other host, in one direction";
            }
            5 => ("cut from the registry", vec![victim], REGISTRY..=REGISTRY),
            6 => ("cut from all members", vec![victim], 0..=HOSTS - 1),
            7 => ("isolated", vec![victim], 0..=REGISTRY),
            _ => ("isolated together with the other host", vec![victim, other], 0..=REGISTRY),
        };
        for peer in peers.filter(|peer| !cut_off.contains(peer)) {
            for member in &cut_off {
                (faults.cut_until[*member][peer], faults.cut_until[peer][*member]) = (until, until);
            }
        }
        fault
    }

    fn operate(&mut self, member: usize) {
        let registry = &self.registry;
        let named = self.random.one_in(2).then(|| member_name(member));
        let action = match self.random.below(14) {
            0..=3 => match switchover_target(
                &registry.group,
                &registry.replication,
                &registry.seen,
                named.as_ref(),
            ) {
                Ok(target) => Action::Switchover { target },
                Err(_) => return,
            },
            4..=6 => Action::Failover { target: named, accept_data_loss: self.random.one_in(3) },
            7 => Action::Pause { duration_ms: self.random.below(10_000) },
            8 => Action::Resume,
            9 => Action::SetDurability(self.random_durability()),
            10 => Action::RemoveMember(member_name(member)),
            11 => Action::Reinit(member_name(member)),
            _ => {
                let members = registry.members();
                if let Some(index) = (0..HOSTS).find(|index| !members.contains(index)) {
                    self.add_member(index);
                }
                return;
            }
        };
        self.command(action);
    }

    pub fn heal(&mut self) {
        self.log("all faults end".to_owned());
        self.faults = Faults { has_lost_data: self.faults.has_lost_data, ..Faults::default() };
        for host in &mut self.hosts {
            host.postgres.frozen_until = 0;
        }
        self.command(Action::Resume);
    }

    /// Forces a failover, as an operator would, if the old primary has lost its data and the standbys may lack commits.
    /// The group must recover from every other outage without an operator. Returns whether a failover was forced.
    pub fn force_failover_after_data_loss(&mut self) -> bool {
        let has_data = |index: &usize| self.hosts[*index].postgres.is_consistent();
        let is_unsafe = matches!(
            self.registry.decision,
            Decision::Wait(
                Blocker::StandbysMissing(_)
                    | Blocker::NoSynchronousStandby
                    | Blocker::FinalWalMissing
                    | Blocker::NoCandidate
            )
        );
        let is_needed = is_unsafe && self.faults.has_lost_data && !has_data(&self.registry.primary());
        let target = self.registry.members().into_iter().find(has_data).filter(|_| is_needed);
        if let Some(target) = target {
            self.command(Action::Failover { target: Some(member_name(target)), accept_data_loss: true });
        }
        target.is_some()
    }
}
