//! A model of one PostgreSQL instance: its WAL, streaming, and synchronous commit.

use reeve_domain::group::replication::Lsn;

use super::HOSTS;

pub const RECORD_BYTES: u64 = 256 << 10;

/// One WAL record. If two WALs have the same record at the same position, all their earlier records are equal too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub timeline: u32,
    pub id: u64,
}

/// A quorum, as an agent receives it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    pub standbys: Vec<usize>,
    pub acks: usize,
    pub synchronous: bool,
    pub revision: u64,
}

#[derive(Debug, Default)]
pub struct Postgres {
    /// The WAL is empty if there is no usable data directory.
    pub wal: Vec<Record>,
    pub process: Process,
    pub frozen_until: u64,
    pub standby_signal: bool,
    /// `primary_conninfo`.
    pub upstream: Option<usize>,
    /// After a clone or rewind, the data directory is consistent once the WAL has reached this length.
    pub consistent_at: usize,
    pub shutdown_lsn: Option<Lsn>,
}

#[derive(Debug, Default)]
pub enum Process {
    #[default]
    Down,
    Standby,
    Primary(Primary),
}

#[derive(Debug, Default)]
pub struct Primary {
    pub admits_tenants: bool,
    /// The primary has written its shutdown checkpoint, and now only sends WAL.
    pub is_stopping: bool,
    /// The quorums in effect, newest last. PostgreSQL's processes reload the configuration one by one, so old and new
    /// quorums are in effect together for a while. A commit succeeds once any of these quorums has flushed it.
    pub quorums: Vec<Quorum>,
    /// `pg_stat_replication`: how many records each connected standby has flushed.
    pub flushed: [Option<usize>; HOSTS],
    /// The positions of commits that are not acknowledged yet.
    pub waiting: Vec<usize>,
    /// True if an operator forced a failover without stopping this primary.
    pub is_overruled: bool,
}

/// How a standby's WAL relates to the WAL of its upstream server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    Prefix,
    Diverged,
    /// The timeline numbers match, but the records differ. Neither streaming nor `pg_rewind` detects this.
    TimelineReused,
}

pub fn lsn(records: usize) -> Lsn {
    Lsn(records as u64 * RECORD_BYTES)
}

pub fn lineage(own: &[Record], upstream: &[Record]) -> Lineage {
    let shared = own.len().min(upstream.len()) - 1;
    let timeline = own[own.len() - 1].timeline;
    match own[shared] == upstream[shared] {
        true if own.len() <= upstream.len() => Lineage::Prefix,
        false if timeline == upstream[shared].timeline => Lineage::TimelineReused,
        _ if timeline == upstream[upstream.len() - 1].timeline => Lineage::TimelineReused,
        _ => Lineage::Diverged,
    }
}

impl Primary {
    pub fn has_flushed(&self, quorum: &Quorum, records: usize) -> bool {
        let standbys = quorum.standbys.iter();
        standbys.filter(|at| self.flushed[**at] >= Some(records)).count() >= quorum.acks
    }
}

impl Postgres {
    pub fn primary(&self) -> Option<&Primary> {
        match &self.process {
            Process::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub fn primary_mut(&mut self) -> Option<&mut Primary> {
        match &mut self.process {
            Process::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub fn timeline(&self) -> u32 {
        self.wal.last().map_or(0, |record| record.timeline)
    }

    pub fn is_consistent(&self) -> bool {
        !self.wal.is_empty() && self.wal.len() >= self.consistent_at
    }

    /// Writes a record, and returns the new length of the WAL.
    pub fn append(&mut self, id: u64) -> usize {
        let timeline = self.timeline();
        self.wal.push(Record { timeline, id });
        self.wal.len()
    }

    pub fn start_primary(&mut self, quorum: Quorum) {
        self.process = Process::Primary(Primary { quorums: vec![quorum], ..Primary::default() });
    }

    pub fn promote(&mut self, quorum: Quorum, id: u64) {
        let timeline = self.timeline() + 1;
        self.wal.push(Record { timeline, id });
        (self.standby_signal, self.upstream) = (false, None);
        self.start_primary(quorum);
    }

    /// Begins a fast shutdown.
    pub fn shut_down(&mut self, id: u64) {
        if let Some(primary) = self.primary_mut().filter(|primary| !primary.is_stopping) {
            (primary.admits_tenants, primary.is_stopping) = (false, true);
            primary.waiting.clear();
            self.append(id);
        }
    }

    pub fn kill(&mut self) {
        (self.process, self.frozen_until) = (Process::Down, 0);
    }

    pub fn erase(&mut self) {
        *self = Postgres { standby_signal: true, ..Postgres::default() };
    }
}
