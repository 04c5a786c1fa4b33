//! Ends sessions that would no longer be admitted.
//!
//! On a primary, the sweeper ends only the sessions of blocked tenants. Any other change of access is made by an
//! operation's step, which ends the affected sessions on the primary itself. Steps do not run on standbys, so on a
//! standby the sweeper also ends a session if:
//!
//! - its address is no longer allowed,
//! - its database was dropped or replaced, or
//! - its login was retired or got a new password.
//!
//! On a taken-over server, it also ends the old logins' sessions in a blocked tenant's database, and no other session.

use std::collections::BTreeMap;
use std::net::IpAddr;

use reeve_database::server::PROBE;
use reeve_database::{Error, adoption};
use reeve_domain::TenantId;
use tracing::info;

use crate::handle::Host;
use crate::hba::access::Blocked;
use crate::mode::Mode;
use crate::postmaster::process_title::ProcessTitle;

/// Lists the network sessions of tenant logins and of dropped roles, except the agent's probes.
/// `$1` is the probes' `application_name`.
const SESSIONS: &str = "SELECT a.pid, left(r.rolname, 14), host(a.client_addr), a.datname::text, \
        CASE WHEN r.rolcanlogin THEN sha256(convert_to(r.rolpassword, 'UTF8')) END \
    FROM pg_stat_activity a LEFT JOIN pg_authid r ON r.oid = a.usesysid LEFT JOIN pg_stat_ssl s ON s.pid = a.pid \
    WHERE a.backend_type = 'client backend' AND a.client_addr IS NOT NULL AND a.usesysid IS NOT NULL \
      AND (r.oid IS NULL OR r.rolname ~ '^t_[0-9a-f]{12}_(a|b|r[ow][0-9a-f]{12})$') \
      AND NOT coalesce(split_part(a.application_name, ' ', 1) = $1 AND s.client_dn !~ '/CN=(?!agent )', false)";

/// A session's pid, tenant, client address and database, and the checksum of its role's current password.
type Session = (i32, Option<String>, String, Option<String>, Option<Vec<u8>>);

/// Remembers each session's password checksum from one sweep to the next.
#[derive(Default)]
pub struct SessionSweeper {
    passwords: BTreeMap<i32, Vec<u8>>,
}

impl SessionSweeper {
    /// Returns how many sessions it ended.
    pub async fn sweep(&mut self, host: &Host) -> Result<usize, Error> {
        let earlier = std::mem::take(&mut self.passwords);
        let mode = host.mode();
        if (mode == Mode::Primary && host.hba().blocked() == Blocked::default())
            || !host.postmaster().is_ready()
        {
            return Ok(0);
        }
        let sessions = sqlx::query_as(SESSIONS).bind(PROBE).fetch_all(host.server()).await;
        let sessions: Vec<Session> = sessions.inspect_err(|_| self.passwords.clone_from(&earlier))?;
        // List the sessions first and read the access rules afterwards. Otherwise a new session could be checked
        // against older rules than the ones that admitted it.
        let (mode, blocked) = (host.mode(), host.hba().blocked());
        let mut ended = Vec::new();
        for (pid, tenant, address, database, password) in sessions {
            let tenant = tenant.and_then(|id| TenantId::parse(&id).ok());
            // Only the process's title still has the name of a dropped role.
            let was_tenants = || ProcessTitle::of(pid).is_some_and(|title| title.is_tenants());
            if tenant.is_none() && host.installation().is_taken_over() && !was_tenants() {
                continue;
            }
            let own_database = tenant.as_ref().map(|tenant| host.server().database(tenant));
            let password = password.filter(|_| database == own_database);
            let is_blocked = tenant.as_ref().is_some_and(|tenant| blocked.contains(tenant));
            let may_stay = match mode {
                Mode::Primary => true,
                Mode::Closed => false,
                Mode::Standby => {
                    let has_same_password = |now| earlier.get(&pid).is_none_or(|then| then == now);
                    password.as_ref().is_some_and(has_same_password)
                        && tenant.is_some_and(|tenant| is_allowed(host, &tenant, &address))
                }
            };
            match may_stay && !is_blocked {
                true => self.passwords.extend(password.map(|password| (pid, password))),
                false => ended.push(pid),
            }
        }
        if !ended.is_empty() {
            sqlx::query("SELECT pg_terminate_backend(pid) FROM unnest($1::int4[]) AS pid")
                .bind(&ended)
                .execute(host.server())
                .await?;
            info!(count = ended.len(), "ended sessions that are no longer admitted");
        }
        Ok(ended.len() + end_old_sessions(host).await?)
    }
}

async fn end_old_sessions(host: &Host) -> Result<usize, Error> {
    if !host.installation().is_taken_over() {
        return Ok(0);
    }
    let closed: Vec<String> = host.hba().closed_to_old_logins().iter().map(ToString::to_string).collect();
    if closed.is_empty() {
        return Ok(0);
    }
    let count = adoption::end_old_sessions(host.server(), &closed, false).await?;
    if count > 0 {
        info!(count, "ended old logins' sessions that are no longer admitted");
    }
    Ok(count as usize)
}

fn is_allowed(host: &Host, tenant: &TenantId, address: &str) -> bool {
    let (Some(allowlist), Ok(address)) = (host.hba().allowlist_of(tenant), address.parse::<IpAddr>()) else {
        return false;
    };
    host.hba().allowed_ranges(&allowlist).iter().any(|range| range.contains(address))
}
