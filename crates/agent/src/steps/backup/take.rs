//! The step `take_backup`: dumps a tenant's database into a backup store, and verifies the stored backup.

use std::time::{Duration, SystemTime};

use reeve_convert::time;
use reeve_database::backup::contents::{output, record};
use reeve_database::backup::dump::{self, Snapshot};
use reeve_database::backup::{bad_order, program, shortened, unlogged};
use reeve_database::online::source::Source;
use reeve_database::online::{publication, slot};
use reeve_database::server::{adopted, connect};
use reeve_database::usage::limits;
use reeve_database::{Error, Server, profile, provision, roles};
use reeve_domain::{Stamp, TenantId};
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::{Host, Mode};
use reeve_proto::v1::{self, TakeBackup};
use reeve_storage::backup::{Manifest, Parts, Repository, clock};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;
use tracing::warn;

use super::Services;
use crate::steps::Context;
use crate::stores::access;
use crate::unlisted;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_POLL: Duration = Duration::from_millis(50);
/// The timeout for deleting the parts that a failed attempt wrote. If the attempt failed because the store does not
/// respond, the deletion would hang too.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times one attempt may start its dump. The dump is started again if a table is locked.
const STARTS_MAX: u32 = 10;

/// One attempt at a backup: its source, and the details to record with the result.
struct Attempt<'a> {
    context: &'a Context<'a>,
    order: &'a TakeBackup,
    repository: &'a Repository,
    backup: &'a v1::BackupRef,
    server: Server,
    is_standby: bool,
    is_point_in_time: bool,
    data_time_micros: i64,
    warnings: Vec<String>,
}

pub(super) async fn take(services: &Services, context: &Context<'_>, order: &TakeBackup) -> StepResult {
    let backup = order.backup.as_ref().ok_or_else(|| bad_order("the step's input names no backup"))?;
    if order.is_final {
        unlisted::refuse_any(context.hosting.server(), &services.api, &context.tenant.id).await?;
    }
    let (repository, in_copy) = access::writable(&services.api, backup, order).await?;
    let (manifest, source) = match repository.find(&backup.backup_id).await? {
        Some(committed) => (committed, "an earlier attempt"),
        None => {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let attempt = Attempt {
                context,
                order,
                repository: &repository,
                backup,
                server: context.hosting.server().clone(),
                is_standby: context.hosting.own().is_some_and(|host| host.mode() != Mode::Primary),
                is_point_in_time: false,
                data_time_micros: order
                    .closed_time
                    .as_ref()
                    .and_then(time::micros)
                    .unwrap_or(now.as_micros() as i64),
                warnings: Vec::new(),
            };
            match (&order.point_in_time, attempt.is_standby) {
                (Some(point), _) => (attempt.run_at(services, point).await?, "a scratch server"),
                // `on_standby` turns a failure into `NEEDS_PRIMARY`, so that the primary takes the backup instead.
                // This includes temporary failures, such as a short outage of the standby's PostgreSQL.
                (None, true) => (attempt.run().await.map_err(on_standby)?, "a standby"),
                (None, false) => (attempt.run().await?, "the primary"),
            }
        }
    };
    if let Some(moved) = moved_source(context, order) {
        check_slot(&moved, &manifest).await?;
    }
    if let Err(error) = repository.tidy(&backup.backup_id, &manifest).await {
        warn!(%error, "cannot delete the parts that an earlier attempt wrote; they remain until the backup expires");
    }
    Ok(Outcome::Done(proof(&manifest, source, in_copy)))
}

/// If this is the first backup of an online move, returns the database that is being moved.
fn moved_source(context: &Context<'_>, order: &TakeBackup) -> Option<Source> {
    let source = || Source::of_tenant(context.hosting.server(), &context.tenant.id, &order.slot);
    (!order.slot.is_empty()).then(source)
}

/// Checks that the move's replication slot has every change since the backup. An earlier attempt of this step may have
/// committed the backup. If the slot was recreated since then, it lacks some changes.
async fn check_slot(source: &Source, manifest: &Manifest) -> Result<(), Error> {
    let without = || {
        Error::permanent(
            slot::GAP,
            "the backup was taken without the move's replication slot; start the move again",
        )
    };
    let lsn = manifest.slot_lsn.ok_or_else(without)?;
    slot::check(source, &mut source.admin().await?, lsn).await
}

impl Attempt<'_> {
    /// Recovers a temporary (scratch) server to `point`, and takes the backup from that server.
    async fn run_at(self, services: &Services, point: &v1::PointInTime) -> Result<Manifest, Error> {
        let (tenant, progress) = (&self.backup.tenant_id, self.context.progress);
        let recovered = services.pitr()?.recover(point, &self.server.database_of(tenant), progress).await?;
        let database = &recovered.server.database_of(tenant);
        let mut warnings = recovered.reached.warnings.clone();
        warnings.extend(Box::pin(limits::reopen(&recovered.server, self.context.tenant, database)).await?);
        if let Err(error) = Box::pin(remove_moves(&recovered.server, tenant)).await {
            warnings
                .push(format!("tables may keep the REPLICA IDENTITY FULL that a move gave them: {error}"));
        }
        let attempt = Attempt {
            server: recovered.server.clone(),
            is_standby: false,
            is_point_in_time: true,
            data_time_micros: recovered.reached.time,
            warnings,
            ..self
        };
        attempt.run().await
    }

    async fn run(&self) -> Result<Manifest, Error> {
        let id = &self.backup.backup_id;
        self.prepare().await?;
        let mut starts = 0;
        loop {
            let mut parts = Parts::begin()?;
            let error = match self.write(&mut parts).await {
                Ok(manifest) => return Ok(self.repository.commit(id, &manifest).await?),
                Err(error) => error,
            };
            // Delete the parts written so far, because they may have filled the store. If that fails, they are
            // deleted later together with the backup.
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, self.repository.discard(id, &parts)).await;
            starts += 1;
            if error.code() != dump::TABLE_LOCKED || starts == STARTS_MAX {
                return Err(error);
            }
        }
    }

    async fn prepare(&self) -> Result<(), Error> {
        let database = &self.server.database_of(&self.backup.tenant_id);
        let mut admin =
            connect(&self.server.bulk_options(&self.server.connector().account, "postgres")).await?;
        let Some(host) = self.context.hosting.own().filter(|_| self.is_standby) else {
            if !self.is_point_in_time && !provision::exists(&self.server, &self.context.tenant.id).await? {
                let why = "the server lacks the tenant's database; restore a backup, or delete the tenant with --no-backup";
                return Err(Error::permanent("DUMP_FAILED", why));
            }
            return roles::admit_dump_in(&self.server, &mut admin, database).await;
        };
        self.context.progress.note("waiting for this standby to catch up");
        catch_up(host).await?;
        match roles::is_dump_admitted(&mut admin, database).await? {
            true => Ok(()),
            false => Err(needs_primary("the primary has not let the dump role into this database yet")),
        }
    }

    /// Opens the snapshot. For an online move, also returns the LSN at which the move's slot begins.
    async fn open_snapshot(&self) -> Result<(Snapshot, Option<u64>), Error> {
        let database = &self.server.database_of(&self.backup.tenant_id);
        let Some(source) = moved_source(self.context, self.order) else {
            // A final backup must be complete, because the database is dropped afterwards.
            let may_leave_out =
                !self.order.is_final && adopted::is_unsealed(&self.server, &self.context.tenant.id).await?;
            return Ok((Snapshot::open_with(&self.server, database, may_leave_out).await?, None));
        };
        if self.is_standby {
            return Err(needs_primary("a move's slot must be on the primary"));
        }
        let progress = self.context.progress;
        progress.note("waiting for the server's open write transactions to end");
        let start = slot::begin(&source, false).await?;
        progress.begin("dumping", 0, "bytes");
        let snapshot = Snapshot::adopt(&self.server, database, start.locks).await?;
        Ok((snapshot, Some(start.lsn)))
    }

    /// Dumps the database into the store, and verifies what was stored.
    async fn write(&self, parts: &mut Parts) -> Result<Manifest, Error> {
        let (progress, id) = (self.context.progress, &self.backup.backup_id);
        let database = &self.server.database_of(&self.backup.tenant_id);
        progress.begin("dumping", 0, "bytes");
        let owner =
            TenantId::parse(&self.backup.tenant_id).map_err(|_| bad_order("the backup names no tenant"))?;
        let profile = Box::pin(profile::read(&self.server, &owner, database)).await?;
        let (mut snapshot, slot_lsn) = Box::pin(self.open_snapshot()).await?;
        if self.is_standby && snapshot.has_unlogged_tables {
            return Err(needs_primary("the database has unlogged tables"));
        }
        let mut warnings = self.warnings.clone();
        warnings.extend(snapshot.left_out.warning());
        for table in shortened::in_snapshot(&mut snapshot).await? {
            let why = format!("table {table} has lost pages, so rows are missing");
            // For a point-in-time restore, only warn. A scratch server cannot be repaired, and the user may need only
            // the other tables.
            if !self.is_point_in_time {
                return Err(Error::permanent("DUMP_FAILED", format!("{why}; run `reeve integrity check`")));
            }
            warnings.push(why);
        }
        if self.is_point_in_time && snapshot.has_unlogged_tables {
            warnings.extend(unlogged::warnings(&mut snapshot.session).await?);
        }
        let pid = sqlx::query_scalar("SELECT pg_backend_pid()");
        let pid = pid.fetch_one(&mut snapshot.session).await?;
        let (mut out, stored) = tokio::io::duplex(4 * output::PIECE_BYTES);
        let storing = async {
            let written = self.repository.write(id, parts, stored, |bytes| progress.advance(bytes));
            written.await.map_err(Error::from)
        };
        let recording = async {
            let (contents, tables) =
                Box::pin(record::dump(&self.server, database, &mut snapshot, &mut out, progress)).await?;
            out.shutdown().await?;
            Ok((tables, contents))
        };
        let ((), (tables, contents)) = tokio::select! {
            written = async { tokio::try_join!(storing, recording) } => written?,
            error = dump::deadlock(&self.server, database, pid) => return Err(error),
        };
        let manifest = Manifest {
            slug: self.order.slug.clone(),
            data_time_micros: self.data_time_micros,
            is_point_in_time: self.is_point_in_time,
            schema_version: snapshot.schema().await?.0,
            postgres_version: snapshot.postgres_version.clone(),
            database_bytes: snapshot.database_bytes,
            tables,
            contents: Some(contents),
            parts: parts.clone(),
            warnings,
            slot_lsn,
            profile: profile::stored::for_manifest(&profile),
        };
        drop(snapshot);

        failpoint::at("take_backup", false, Failpoint::Midway).await;
        progress.begin("reading it back", parts.dump_bytes, "bytes");
        let verified = self.repository.verify(id, parts, |bytes| progress.advance(bytes)).await;
        verified.map_err(|error| {
            Error::retry("BACKUP_STORE", format!("the backup cannot be read back: {}", error.what))
        })?;
        Ok(manifest)
    }
}

/// Restores the replica identities on a scratch server, in case the tenant was being moved at the recovered time.
async fn remove_moves(scratch: &Server, tenant: &str) -> Result<(), Error> {
    let tenant = TenantId::parse(tenant).map_err(|_| bad_order("the backup names no tenant"))?;
    let source = Source::of_tenant(scratch, &tenant, "");
    for name in publication::leftovers(&source).await? {
        publication::remove(&source.named(&name)).await?;
    }
    Ok(())
}

/// Waits until this standby has replayed the WAL up to the primary's current position.
async fn catch_up(host: &Host) -> Result<(), Error> {
    let mut psql = program::command(host.server(), "psql");
    psql.args(["-XAtwc", "SELECT pg_current_wal_flush_lsn()", "--dbname"]);
    let output = psql.arg(host.members().current().primary_conninfo).output().await?;
    if !output.status.success() {
        return Err(needs_primary("it cannot reach the primary"));
    }
    let position = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while Instant::now() < deadline {
        let replayed = sqlx::query_scalar("SELECT coalesce(pg_last_wal_replay_lsn() >= $1::pg_lsn, false)");
        if replayed.bind(&position).fetch_one(host.server()).await? {
            return Ok(());
        }
        tokio::time::sleep(CATCH_UP_POLL).await;
    }
    Err(needs_primary("it is too far behind"))
}

fn needs_primary(why: &str) -> Error {
    Error::retry("NEEDS_PRIMARY", why)
}

fn on_standby(error: Error) -> Error {
    match error.code() {
        "BACKUP_STORE" => error,
        _ => needs_primary(&format!("this standby cannot take the backup: {error}")),
    }
}

fn proof(manifest: &Manifest, source: &str, in_copy: bool) -> Proof {
    let (rows, tables) = (manifest.rows(), manifest.tables.len());
    let reached = match manifest.is_point_in_time {
        true => format!("; replay reached {}", clock::show(manifest.data_time_micros)),
        false => String::new(),
    };
    let place = match in_copy {
        true => "; written to the store's copy, because the store is down",
        false => "",
    };
    Proof {
        result: Some(v1::step_report::Result::BackupTaken(v1::BackupTaken {
            data_time: Some(time::timestamp(Stamp(manifest.data_time_micros.unsigned_abs() / 1_000))),
            size_bytes: manifest.parts.stored_bytes,
            database_bytes: manifest.database_bytes,
            rows,
            schema_version: manifest.schema_version,
            slot_lsn: manifest.slot_lsn.unwrap_or_default(),
            in_copy,
        })),
        ..Proof::of(format!(
            "{rows} rows in {tables} tables, counting Reeve's own, dumped by {source} and read back{reached}{place}"
        ))
        .with_warnings(&manifest.warnings)
    }
}
