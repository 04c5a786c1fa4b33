//! Finds the backup or the WAL archive from which a restore loads its database.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::window;
use crate::backup::take::Take;
use crate::backup::wal_archive::{ArchiveRef, deleted_tenants};
use crate::backup::{self, Backup, BackupRef, KeptDatabase};
use crate::ids::{BackupId, OperationId, Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::relocation::whole_server::ServerRestore;
use crate::tenant::Tenant;

/// The backup or the point in time that a person asks to restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Point {
    Latest,
    Backup(BackupId),
    /// Microseconds since the Unix epoch.
    Time(i64),
    /// The latest time to which the WAL archive can restore the tenant.
    LatestTime,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Point::Latest => f.write_str("the latest backup"),
            Point::LatestTime => f.write_str("the latest time"),
            Point::Backup(id) => write!(f, "backup {id}"),
            Point::Time(micros) => f.write_str(&Stamp(micros.unsigned_abs() / 1_000).rfc3339()),
        }
    }
}

/// Where the database comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Source {
    Backup {
        backup: BackupRef,
        data_time: Stamp,
    },
    /// A group's WAL archive, up to a time in microseconds since the Unix epoch, or to its end.
    Archive {
        archive: ArchiveRef,
        micros: Option<i64>,
        take: Take,
        /// If true, an archive that ends before `micros` is restored to its end.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        or_end: bool,
    },
    /// A dump that the operation's actor sends to the agent.
    Upload {
        schema_version: Option<u32>,
    },
    /// A database that an earlier restore replaced.
    Kept(KeptDatabase),
    /// The whole server of a lost group. It replaces the target group's server.
    Server(ServerRestore),
    /// A database that is already on the tenant's server, under the tenant's id.
    InPlace,
}

impl Source {
    pub(crate) fn of(backup: &Backup) -> Source {
        Source::Backup { backup: backup.at.clone(), data_time: backup.data_time }
    }

    pub(crate) fn at(
        state: &State,
        now: Stamp,
        tenant: &TenantId,
        point: &Point,
        operation: &OperationId,
    ) -> Result<Source, Refusal> {
        let (part, micros) = match point {
            Point::Latest => return backup::find(state, tenant, None).map(Source::of),
            Point::Backup(id) => return backup::find(state, tenant, Some(id)).map(Source::of),
            Point::Time(micros) => (window::part_at(state, tenant, *micros, now)?, Some(*micros)),
            Point::LatestTime => {
                let part = window::last_part(state, tenant, now)?;
                (part, (!part.holds_end).then_some(part.range.until.0 as i64 * 1_000))
            }
        };
        Ok(Source::Archive {
            archive: part.archive.clone(),
            micros,
            take: match state.tenants.get(part.database) {
                Some(tenant) => Take::new(state, tenant, operation, backup::Kind::PointInTime)?,
                None => deleted_tenants::take(state, &part, operation)?,
            },
            or_end: *point == Point::LatestTime && micros.is_some(),
        })
    }

    pub(crate) fn archive(
        state: &State,
        tenant: &Tenant,
        archive: ArchiveRef,
        micros: Option<i64>,
        operation: &OperationId,
    ) -> Result<Source, Refusal> {
        Ok(Source::Archive {
            archive,
            micros,
            take: Take::new(state, tenant, operation, backup::Kind::PointInTime)?,
            or_end: false,
        })
    }

    /// The time up to which the restored database contains commits.
    pub fn data_time(&self) -> Option<Stamp> {
        match self {
            Source::Backup { data_time, .. } => Some(*data_time),
            Source::Archive { take, .. } => take.data_time,
            Source::Kept(kept) => Some(kept.replaced),
            Source::Server(server) => server.data_time,
            Source::Upload { .. } | Source::InPlace => None,
        }
    }
}
