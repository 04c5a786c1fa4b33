//! The main loop of the failover simulation. It advances time, delivers messages between the agents and the registry,
//! streams WAL, and simulates clients' commits.

use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{Durability, Report};

use super::agent::{Bug, Host};
use super::checks::{Commit, Violation};
use super::faults::{Faults, REGISTRY};
use super::postgres::{Lineage, Process, Quorum, Record, lineage};
use super::registry::{Registry, Topology};
use super::{HOSTS, Random};

const TICK_MS: u64 = 100;
const FAULTS_BEGIN_MS: u64 = 2_000;
const FAULTS_END_MS: u64 = 40_000;
/// How long the group may take to recover after all faults have ended.
const RECOVERY_MS: u64 = 40_000;

pub struct World {
    /// The simulation's clock, in milliseconds. The clocks of the hosts and the registry drift from it.
    pub now: u64,
    pub random: Random,
    pub hosts: [Host; HOSTS],
    pub registry: Registry,
    pub faults: Faults,
    pub acknowledged: Vec<Commit>,
    pub events: Vec<String>,
    /// The rate of each host's clock, in thousandths. The last entry is for the registry's clock.
    clock_rates: [u64; HOSTS + 1],
    in_flight: Vec<Message>,
}

struct Message {
    arrives: u64,
    member: usize,
    /// When the call began, by the member's clock.
    sent: u64,
    body: Body,
}

enum Body {
    Report(Report),
    Answer(Topology),
}

impl World {
    /// Creates a group with a running primary, and adds standbys that have not yet cloned the primary.
    pub fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut random = Random(seed);
        let mut world = World {
            now: 0,
            hosts: std::array::from_fn(|index| Host { index, bug, ..Host::default() }),
            registry: Registry::new(),
            faults: Faults::new(&mut random),
            acknowledged: Vec::new(),
            events: Vec::new(),
            clock_rates: std::array::from_fn(|_| 996 + random.below(10)),
            in_flight: Vec::new(),
            random,
        };
        let first = &mut world.hosts[0];
        first.postgres.wal.push(Record { timeline: 1, id: 0 });
        first.postgres.start_primary(Quorum::default());
        first.saved.is_only_member = true;
        for index in 1..2 + world.random.index(HOSTS - 1) {
            world.add_member(index);
        }
        let durability = world.random_durability();
        world.command(Action::SetDurability(durability));
        world
    }

    pub fn random_durability(&mut self) -> Option<Durability> {
        let all = [Durability::Strict, Durability::Available, Durability::Async];
        all.get(self.random.index(5)).copied()
    }

    pub fn add_member(&mut self, index: usize) {
        let region = if self.random.one_in(5) { "far" } else { "home" };
        self.log(format!("{index} joins in {region}"));
        self.registry.add_member(index, region);
        let host = &mut self.hosts[index];
        *host = Host { index, bug: host.bug, now: host.now, ..Host::default() };
        host.postgres.erase();
    }

    pub fn command(&mut self, action: Action) {
        let event = format!("operator: {action:?}");
        if self.registry.manage(action) {
            self.log(event);
        }
    }

    pub fn log(&mut self, event: String) {
        self.events.push(format!("{:>6} {event}", self.now));
    }

    pub fn run(&mut self) -> Result<(), Violation> {
        while self.now < FAULTS_END_MS {
            if self.now >= FAULTS_BEGIN_MS {
                self.inject_fault();
            }
            self.tick()?;
        }
        self.heal();
        while !self.has_recovered() {
            if self.now >= FAULTS_END_MS + 2 * RECOVERY_MS {
                return self.check_outage();
            }
            if self.now == FAULTS_END_MS + RECOVERY_MS && !self.force_failover_after_data_loss() {
                return self.check_outage();
            }
            self.tick()?;
        }
        self.check_commits(self.registry.primary())
    }

    /// Runs without new faults until `is_done`, for at most `limit_ms`. Returns whether `is_done` became true.
    pub fn run_until(&mut self, limit_ms: u64, is_done: fn(&World) -> bool) -> Result<bool, Violation> {
        let end = self.now + limit_ms;
        while self.now < end && !is_done(self) {
            self.tick()?;
        }
        Ok(is_done(self))
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.now += TICK_MS;
        self.registry.now = self.now * self.clock_rates[REGISTRY] / 1_000;
        for index in 0..HOSTS {
            self.hosts[index].now = self.now * self.clock_rates[index] / 1_000;
            if self.is_host_running(index) && self.now >= self.faults.guard_late_until[index] {
                self.hosts[index].run_guard();
            }
        }
        for index in 0..HOSTS {
            if self.is_host_running(index) && self.now >= self.faults.agent_down_until[index] {
                self.run_agent(index)?;
            }
        }
        self.deliver();
        self.stream();
        self.write();
        self.check_one_writer()
    }

    pub fn is_host_running(&self, index: usize) -> bool {
        self.now >= self.faults.host_stopped_until[index]
    }

    pub fn is_postgres_running(&self, index: usize) -> bool {
        let postgres = &self.hosts[index].postgres;
        !matches!(postgres.process, Process::Down)
            && self.is_host_running(index)
            && self.now >= postgres.frozen_until
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.now >= self.faults.cut_until[from][to]
    }

    pub fn admits_tenants(&self, index: usize) -> bool {
        (self.hosts[index].postgres.primary()).is_some_and(|primary| primary.admits_tenants)
    }

    fn run_agent(&mut self, index: usize) -> Result<(), Violation> {
        let is_frozen = self.now < self.hosts[index].postgres.frozen_until;
        if !self.random.one_in(5) {
            let was_open = self.admits_tenants(index);
            let leader = self.hosts[index].leader().filter(|leader| {
                let is_primary = *leader != index && self.hosts[*leader].postgres.primary().is_some();
                is_primary && self.is_postgres_running(*leader) && self.reaches(*leader, index)
            });
            match leader.map(|leader| self.hosts.get_disjoint_mut([index, leader]).unwrap()) {
                Some([host, leader]) => host.step(is_frozen, Some(&leader.postgres.wal), &mut self.random),
                None => self.hosts[index].step(is_frozen, None, &mut self.random),
            }
            let host = &self.hosts[index];
            if host.is_misled
                && leader.is_some_and(|leader| self.hosts[leader].saved.wal_epoch == host.saved.epoch)
            {
                return Err(Violation::TimelineReused(index));
            }
            if !was_open && self.admits_tenants(index) {
                self.log(format!("{index} admits tenants"));
                self.check_commits(index)?;
            }
        }
        if let Some(report) = self.hosts[index].call(is_frozen) {
            self.send(index, self.hosts[index].now, Body::Report(report));
        }
        Ok(())
    }

    fn send(&mut self, member: usize, sent: u64, body: Body) {
        let is_unreliable = self.now < self.faults.unreliable_until;
        let is_cut = match body {
            Body::Report(_) => !self.reaches(member, REGISTRY),
            Body::Answer(_) => !self.reaches(REGISTRY, member),
        };
        if is_cut || (is_unreliable && self.random.one_in(5)) {
            return;
        }
        let delay_max = if is_unreliable && self.random.one_in(3) { 5_000 } else { TICK_MS + 20 };
        self.in_flight.push(Message {
            arrives: self.now + self.random.below(delay_max) / TICK_MS * TICK_MS,
            member,
            sent,
            body,
        });
    }

    fn deliver(&mut self) {
        while let Some(at) = self.in_flight.iter().position(|message| message.arrives <= self.now) {
            let Message { member, sent, body, .. } = self.in_flight.swap_remove(at);
            match body {
                Body::Answer(topology) if self.is_host_running(member) => {
                    self.hosts[member].receive(sent, topology)
                }
                Body::Report(report) if self.now >= self.faults.host_stopped_until[REGISTRY] => {
                    self.registry.note(member, report);
                    self.run_planner();
                    let topology = self.registry.topology(member);
                    if topology.members.contains(&member) {
                        self.send(member, sent, Body::Answer(topology));
                    }
                }
                _ => {}
            }
        }
    }

    fn run_planner(&mut self) {
        for _ in 0..10 {
            let Some(transition) = self.registry.advance() else {
                return;
            };
            self.log(format!("epoch {}: {transition:?}", self.registry.replication.epoch));
            self.excuse_accepted_loss(&transition);
        }
        panic!("the planner does not converge:\n{}", self.events.join("\n"));
    }

    /// Streams WAL to each standby from its upstream host, even if that host now runs a standby too.
    fn stream(&mut self) {
        for primary in self.hosts.iter_mut().filter_map(|host| host.postgres.primary_mut()) {
            primary.flushed = [None; HOSTS];
        }
        for index in 0..HOSTS {
            let postgres = &self.hosts[index].postgres;
            let (Process::Standby, Some(upstream)) = (&postgres.process, postgres.upstream) else {
                continue;
            };
            if !(self.is_postgres_running(index)
                && self.is_postgres_running(upstream)
                && self.reaches(upstream, index))
            {
                continue;
            }
            let can_reply = self.reaches(index, upstream);
            let [host, source] = self.hosts.get_disjoint_mut([index, upstream]).unwrap();
            let (wal, sent) = (&mut host.postgres.wal, &source.postgres.wal);
            if lineage(wal, sent) == Lineage::Prefix {
                let batch = if self.random.one_in(2) { 0 } else { self.random.index(200) };
                wal.extend_from_slice(&sent[wal.len()..sent.len().min(wal.len() + batch)]);
                if let Some(primary) = source.postgres.primary_mut() {
                    primary.flushed[index] = can_reply.then_some(wal.len());
                }
            }
        }
    }

    /// Simulates one client write on every member that admits clients.
    fn write(&mut self) {
        for index in 0..HOSTS {
            if !(self.admits_tenants(index) && self.is_postgres_running(index)) {
                continue;
            }
            let postgres = &mut self.hosts[index].postgres;
            let written = postgres.append(self.random.below(u64::MAX));
            let Process::Primary(primary) = &mut postgres.process else {
                continue;
            };
            let mut waiting = std::mem::take(&mut primary.waiting);
            waiting.push(written);
            let synchronous = primary.quorums.iter().all(|quorum| quorum.synchronous);
            let is_released = |records: usize| {
                !synchronous || (primary.quorums.iter()).any(|quorum| primary.has_flushed(quorum, records))
            };
            let released = waiting.partition_point(|records| is_released(*records));
            for records in waiting.drain(..released).filter(|_| !primary.is_overruled) {
                self.acknowledged.push(Commit {
                    at: self.now,
                    index: records - 1,
                    record: postgres.wal[records - 1],
                    synchronous,
                });
            }
            primary.waiting = waiting;
        }
    }
}
