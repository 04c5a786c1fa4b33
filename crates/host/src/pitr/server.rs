//! The steps `restore_server` and `replace_server`, which replace this host's server with the restored server of a
//! lost group.
//!
//! ```text
//! scratch server ─► logins disabled, unneeded databases dropped ─► shut down ─► `restored` ─► the data directory
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reeve_convert::time::from_micros;
use reeve_database::identifiers::quoted;
use reeve_database::progress::Progress;
use reeve_database::provision::CANARY;
use reeve_database::server::connect;
use reeve_database::tenant::shadow_id;
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::takeover::INHERITED_DIR;
use reeve_proto::v1::{RestoreServer, ServerReplaced, step_report};
use reeve_storage::backup::clock;
use reeve_storage::files::rename;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::warn;

use super::databases::Tenants;
use super::recover::Reached;
use super::replace::{replace_data_dir, start_replaced};
use super::{Pitr, scratch, tablespaces, unsupported, wal};
use crate::handle::Host;
use crate::mode::Mode;
use crate::outcome::{Outcome, Proof, StepResult};

/// A file in a restored data directory. It holds a format version, the restore's id, the time that replay reached, and
/// one line per warning.
const MARKER: &str = "reeve_restored";
/// A file in a restored data directory. It lists the tenants that the archive had, before any database was dropped.
const TENANTS_FILE: &str = "reeve_restored_tenants";
/// How long the isolation check skips a restored database for which the step `adopt_database` has not run yet. The
/// timeout restarts whenever that step runs for any tenant.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(600);

/// The databases that are named after a tenant and are not in `$1`.
const OTHER_DATABASES: &str = "SELECT datname::text FROM pg_database WHERE datname ~ '^t_[0-9a-f]{12}(_(new|old)_[0-9a-f]{16})?$' \
    AND datname <> ALL ($1)";
/// All tenants' roles, and whether to keep each role. A role is kept if it belongs to a tenant in `$1` and is not a
/// restore's temporary role.
const ROLES: &str = "SELECT rolname::text, left(rolname, 14) = ANY ($1) AND rolname !~ '_new_' FROM pg_roles \
    WHERE rolname ~ '^t_[0-9a-f]{12}(_(a|b|ddl|mig|read|login|r[ow][0-9a-f]{12}|new_[0-9a-f]{16}))?$'";
const DATABASES_WITH_DATA: &str = "SELECT datname::text FROM pg_database \
    WHERE datname NOT IN ('postgres', 'template0', 'template1', $1) AND NOT starts_with(datname, $2) ORDER BY 1";

/// The tenants whose databases are on the restored server, but which the registry has not assigned to this group yet.
#[derive(Default)]
pub(super) struct Arrivals {
    tenants: BTreeSet<TenantId>,
    until: Option<Instant>,
}

impl Pitr {
    pub async fn restore_server(&self, order: &RestoreServer, progress: &Progress) -> StepResult {
        let (host, restored) = (&self.host, restored_dir(&self.host));
        if let Some(reached) = reached(&restored, order) {
            let proof = Proof::of("the server is restored").with_warnings(&reached.warnings);
            let saved = std::fs::read_to_string(restored.join(TENANTS_FILE)).unwrap_or_default();
            let found = Tenants::from_text(&saved).filter(|_| order.lists_archive);
            let result = found.map(|found| found.into_result(reached.time));
            return Ok(Outcome::AlreadyTrue(Proof { result, ..proof }));
        }
        check_replaceable(host).await?;
        scratch::remove(&restored).await?;
        let point = order.point_in_time.clone().unwrap_or_default();
        let mut recovered = self.recover_databases(&point, None, None, progress).await?;
        let data_dir = scratch::data_dir(host);
        // Its other databases and its old rules would come along, onto a server that Reeve takes to be its own.
        if recovered.server.is_shared() || data_dir.join(INHERITED_DIR).exists() {
            return Err(unsupported("the lost server was taken over; recover it with --logical"));
        }
        if tablespaces::exist_in(&data_dir)? {
            return Err(unsupported("the lost server has a tablespace; recover it with --logical"));
        }
        progress.begin("removing unneeded databases and roles", 0, "");
        let found = Tenants::of(&recovered.server).await?;
        let dropped = keep_only(&recovered.server, &to_keep(order, &found), progress).await?;
        progress.begin("writing the server to disk", 0, "");
        recovered.slot.shut_down(host, progress).await?;
        let Reached { time, warnings } = &recovered.reached;
        let marker = format!("1 {} {time}\n{}", order.id, warnings.join("\n"));
        host.installation().write_owned(&data_dir.join(TENANTS_FILE), found.to_text().as_bytes())?;
        host.installation().write_owned(&data_dir.join(MARKER), marker.as_bytes())?;
        rename(&data_dir, &restored)?;
        let summary = format!(
            "pgBackRest restored the server, and replay reached {}; {dropped} other databases dropped",
            clock::show(*time)
        );
        let result = order.lists_archive.then(|| found.into_result(*time));
        Ok(Outcome::Done(Proof { result, ..Proof::of(summary).with_warnings(warnings) }))
    }

    pub async fn discard_restored_server(&self) -> StepResult {
        if self.host.installation().has_work_folder() {
            scratch::remove(&restored_dir(&self.host)).await?;
        }
        Ok(Outcome::Done(Proof::of("no restored server is waiting")))
    }

    /// Runs the replacement in a separate task. Otherwise a timeout of the step could leave the server half replaced,
    /// or in `Mode::Closed`.
    pub async fn replace_server(&self, order: &RestoreServer, progress: &Progress) -> StepResult {
        let slot = self.wait_for_slot(progress).await;
        let (pitr, order) = (self.clone(), order.clone());
        let (done, replacing) = oneshot::channel();
        self.host.tasks().spawn_job(async move {
            let replaced = pitr.replace(&order).await;
            drop(slot);
            // The step may have timed out.
            let _ = done.send(replaced);
        });
        let micros = replacing.await.map_err(std::io::Error::other)??;
        Ok(Outcome::Done(Proof {
            result: Some(step_report::Result::ServerReplaced(ServerReplaced {
                data_time: Some(from_micros(micros)),
            })),
            ..Proof::of("PostgreSQL runs the restored server; no tenant can log in yet")
        }))
    }

    /// Replaces the server, and returns the time that the data was restored to. Once the replacement has begun, every
    /// error is retryable.
    async fn replace(&self, order: &RestoreServer) -> Result<i64, Error> {
        let (host, restored) = (&self.host, restored_dir(&self.host));
        let in_place = reached(&host.settings().data_dir, order).map(|found| found.time);
        let Some(micros) = in_place.or_else(|| Some(reached(&restored, order)?.time)) else {
            let why = "the restored server is gone from this host; run the recovery again";
            return Err(Error::permanent("RECOVERY_FAILED", why));
        };
        if in_place.is_none() && host.installation().has_data() {
            check_replaceable(host).await?;
        }
        *self.arrivals.lock() = Arrivals {
            tenants: order.tenant_ids.iter().filter_map(|id| TenantId::parse(id).ok()).collect(),
            until: Some(Instant::now() + ADOPTION_TIMEOUT),
        };
        let replaced = async {
            // Changing the mode stops the tasks that hold state about the former server, such as the archiving task.
            host.set_mode(Mode::Closed).await?;
            wal::stop_archiving(host);
            if in_place.is_none() {
                replace_data_dir(host, &restored).await?;
            }
            start_replaced(host).await
        };
        let replaced = replaced.await;
        let opened = host.set_mode(Mode::Primary).await;
        let done = replaced.and(opened);
        done.map(|()| micros).map_err(|error| Error::retry("RECOVERY_FAILED", error))
    }

    /// The restored tenants for which the step `adopt_database` has not run yet.
    pub fn arrivals(&self) -> BTreeSet<TenantId> {
        let arrivals = self.arrivals.lock();
        match arrivals.until.is_some_and(|until| Instant::now() < until) {
            true => arrivals.tenants.clone(),
            false => BTreeSet::new(),
        }
    }

    pub fn note_adopted(&self, tenant: &TenantId) {
        let mut arrivals = self.arrivals.lock();
        arrivals.tenants.remove(tenant);
        arrivals.until = Some(Instant::now() + ADOPTION_TIMEOUT);
    }
}

fn restored_dir(host: &Host) -> PathBuf {
    host.installation().work_folder().join("restored")
}

/// The point that replay reached in `data_dir`. Returns `None` unless that directory was restored for `order`.
fn reached(data_dir: &Path, order: &RestoreServer) -> Option<Reached> {
    let marker = std::fs::read_to_string(data_dir.join(MARKER)).ok()?;
    let mut lines = marker.strip_prefix(&format!("1 {} ", order.id))?.lines();
    Some(Reached { time: lines.next()?.parse().ok()?, warnings: lines.map(str::to_owned).collect() })
}

/// Refuses to replace a server that has data or a standby, or was taken over. The agent makes this check, because the
/// registry does not know about databases that an operator created.
pub(super) async fn check_replaceable(host: &Host) -> Result<(), Error> {
    let query = sqlx::query_scalar(DATABASES_WITH_DATA).bind(CANARY);
    let databases: Vec<String> = query.bind(shadow_id().to_string()).fetch_all(host.server()).await?;
    let why = match databases.first() {
        _ if host.installation().is_taken_over() => "was taken over".to_owned(),
        Some(name) => format!("has the database {name}"),
        None if host.members().has_standbys() => "has a standby".to_owned(),
        None => return Ok(()),
    };
    Err(Error::permanent(
        "SERVER_NOT_EMPTY",
        format!("the target's server {why}, so it is not replaced; choose another group, or add --logical"),
    ))
}

/// The tenants whose databases stay on the restored server. The recovered tenants always stay. Tenants that the
/// registry does not know stay only if `order.keeps_unknown` is set.
fn to_keep(order: &RestoreServer, found: &Tenants) -> Vec<String> {
    let known: BTreeSet<&String> = order.known_tenant_ids.iter().collect();
    let unknown = found.databases.iter().filter(|id| order.keeps_unknown && !known.contains(id));
    order.tenant_ids.iter().chain(unknown).cloned().collect()
}

/// Disables the logins of all tenants. Drops the databases and roles of every tenant that is not in `tenants`. Returns
/// the number of dropped databases.
///
/// This is needed because the archive may be out of date. Since it was written, a tenant may have been deleted, moved
/// to another group, or given a new password.
async fn keep_only(server: &Server, tenants: &[String], progress: &Progress) -> Result<usize, Error> {
    let mut session = connect(&server.bulk_options("ctl_agent", "postgres")).await?;
    let others = sqlx::query_scalar(OTHER_DATABASES).bind(tenants);
    let others: Vec<String> = others.fetch_all(&mut session).await?;
    for name in &others {
        execute(&mut session, format!("DROP DATABASE {} WITH (FORCE)", quoted(name))).await?;
        progress.keep_alive();
    }
    let roles: Vec<(String, bool)> = sqlx::query_as(ROLES).bind(tenants).fetch_all(&mut session).await?;
    for (name, is_kept) in roles {
        let role = quoted(&name);
        execute(&mut session, format!("ALTER ROLE {role} NOLOGIN PASSWORD NULL")).await?;
        // The drop fails if another tenant granted the role a privilege. The isolation check then reports the role.
        if !is_kept && let Err(error) = execute(&mut session, format!("DROP ROLE {role}")).await {
            warn!(%error, role = name, "cannot drop a former tenant's role; its login is disabled");
            execute(&mut session, format!("COMMENT ON ROLE {role} IS NULL")).await?;
        }
    }
    session.close().await?;
    Ok(others.len())
}

async fn execute(session: &mut PgConnection, statement: String) -> Result<(), Error> {
    sqlx::raw_sql(AssertSqlSafe(statement)).execute(session).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_database_is_kept_only_if_keeps_unknown_is_set() {
        let ids = |all: &[&str]| -> Vec<String> { all.iter().map(|id| (*id).to_owned()).collect() };
        let found = Tenants {
            databases: ids(&["recovered", "deleted", "new"]),
            leftovers: ids(&["moved"]),
            ..Tenants::default()
        };
        let mut order = RestoreServer {
            tenant_ids: ids(&["recovered"]),
            known_tenant_ids: ids(&["recovered", "deleted"]),
            ..RestoreServer::default()
        };
        assert_eq!(to_keep(&order, &found), ["recovered"]);
        order.keeps_unknown = true;
        assert_eq!(to_keep(&order, &found), ["recovered", "new"]);
    }
}
