//! Waits until streaming standbys have replayed a change to a login.
//!
//! ```text
//! commit ─► read the WAL's end ─► each streaming standby has replayed up to there, or is named in the result
//! ```
//! The wait does not cover cascading standbys, because the primary cannot see them. This module does not terminate a
//! disabled login's sessions on standbys. If a standby is a member of the group, its own agent does that.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_database::roles::REPLICATOR;
use reeve_host::Host;
use reeve_host::members::SLOT_PREFIX;
use tokio::time::Instant;

/// The pause between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a member of the group. A member that takes longer is down, far away or being cloned, and will
/// replay the change later.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// For each streaming standby: its name, a label with its address, whether it has replayed up to `$1`, and whether it
/// logged in as `$2`. Skips base backups, logical subscribers, and WAL receivers that have reported no replay position
/// after ten seconds.
const STREAMING: &str = "SELECT r.application_name, \
    r.application_name || coalesce(' at ' || host(r.client_addr), ''), coalesce(r.replay_lsn >= $1::pg_lsn, false), \
    coalesce(r.usename = $2, false) \
    FROM pg_stat_replication r \
    WHERE r.state IS DISTINCT FROM 'backup' \
      AND (r.replay_lsn IS NOT NULL OR r.backend_start > clock_timestamp() - interval '10 s') \
      AND r.pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active AND slot_type = 'logical') \
    ORDER BY 2";
/// Lists the physical slots without a connected standby. The slots of group members have the prefix `$1`, which the
/// query strips from their names.
const INACTIVE_SLOTS: &str = "SELECT regexp_replace(slot_name, '^' || $1, '') FROM pg_replication_slots \
    WHERE slot_type = 'physical' AND NOT active ORDER BY 1";

/// A streaming standby.
struct Standby {
    name: String,
    /// Its name and address, for messages.
    label: String,
    has_replayed: bool,
    /// Whether it is a member of the group, rather than a standby that the operator runs separately.
    is_member: bool,
}

/// Waits until every streaming standby has replayed all commits so far, and returns lines for the step's proof. Without
/// a `timeout`, checks only once.
///
/// Does not wait for standbys that are disconnected or intentionally delayed, but lists them in the result. Waits at
/// most `MEMBER_TIMEOUT` for a member of the group.
///
/// `former` is a disabled login that may still have sessions on a standby.
pub(super) async fn wait_for_replay(
    host: &Host,
    timeout: Option<Duration>,
    former: Option<&Ident>,
) -> Result<Vec<String>, Error> {
    let late = &host.settings().standbys.late;
    let until = Instant::now() + timeout.unwrap_or_default();
    let members_until = until.min(Instant::now() + MEMBER_TIMEOUT);
    // Use the flushed WAL position. It covers every finished commit, and a standby receives only flushed WAL.
    let committed: String =
        sqlx::query_scalar("SELECT pg_current_wal_flush_lsn()::text").fetch_one(host.server()).await?;
    let mut seen = BTreeMap::new();
    let mut has_unmanaged = false;
    loop {
        let all = streaming(host, &committed).await?;
        seen.extend(all.iter().map(|standby| (standby.label.clone(), standby.name.clone())));
        has_unmanaged |= all.iter().any(|standby| !standby.is_member);
        let now = Instant::now();
        let behind = |standby: &&Standby| {
            !standby.has_replayed
                && !late.contains(&standby.name)
                && (!standby.is_member || now < members_until)
        };
        let behind: Vec<&str> = all.iter().filter(behind).map(|standby| standby.label.as_str()).collect();
        if behind.is_empty() || timeout.is_none() {
            let mut lines = describe_standbys(host, &all, &seen).await?;
            lines.extend(former.filter(|_| has_unmanaged).map(open_sessions_warning));
            return Ok(lines);
        }
        if now >= until {
            let why = format!("{} of {} standbys are behind: {}", behind.len(), all.len(), behind.join(", "));
            return Err(Error::retry("STANDBY_BEHIND", why));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn streaming(host: &Host, committed: &str) -> Result<Vec<Standby>, Error> {
    let query = sqlx::query_as(STREAMING).bind(committed).bind(REPLICATOR);
    let rows: Vec<(String, String, bool, bool)> = query.fetch_all(host.server()).await?;
    let standby = |(name, label, has_replayed, is_member)| Standby { name, label, has_replayed, is_member };
    Ok(rows.into_iter().map(standby).collect())
}

/// Lists the standbys that have replayed the change, and the standbys that the step did not wait for. `seen` maps
/// labels to names, for every standby that streamed at any time during the wait.
async fn describe_standbys(
    host: &Host,
    all: &[Standby],
    seen: &BTreeMap<String, String>,
) -> Result<Vec<String>, Error> {
    let (have, behind): (Vec<&Standby>, Vec<&Standby>) = all.iter().partition(|standby| standby.has_replayed);
    let names: Vec<&str> = have.iter().map(|standby| standby.label.as_str()).collect();
    let mut lines = vec![match all.len() {
        0 => "standbys: none is streaming".to_owned(),
        many => format!("standbys: {} of {many} have replayed the change: {}", have.len(), names.join(", ")),
    }];
    let mut inactive: Vec<String> =
        sqlx::query_scalar(INACTIVE_SLOTS).bind(SLOT_PREFIX).fetch_all(host.server()).await?;
    // A slot usually has its standby's name.
    inactive.retain(|slot| !seen.values().any(|name| name == slot));
    let gone = seen.keys().filter(|label| all.iter().all(|standby| standby.label != **label));
    let behind = behind.iter().map(|standby| (&standby.label, "behind"));
    let disconnected = gone.chain(&inactive).map(|name| (name, "disconnected"));
    lines.extend(
        behind
            .chain(disconnected)
            .map(|(name, how)| format!("standby {name}: {how}; the step did not wait for it")),
    );
    Ok(lines)
}

/// Warns that sessions may remain on a standby. A primary cannot terminate those sessions.
fn open_sessions_warning(former: &Ident) -> String {
    let login = former.as_str();
    format!("standbys: open sessions of {login} are not terminated on unmanaged standbys")
}
