//! Waits until streaming standbys have replayed a change to a login.
//!
//! ```text
//! committed ─► where the log ends now ─► every standby that streams has replayed so far, or is named
//! ```
//! Deliberately absent: standbys of standbys, which cannot be seen from here, and sessions that are open on a standby.
//! A member's own agent ends those.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_database::roles::REPLICATOR;
use reeve_host::Host;
use reeve_host::members::SLOT_PREFIX;
use tokio::time::Instant;

use super::Context;

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A member that is further behind is dead, remote or still being cloned. It gets the change with the WAL.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// Who streams: its name, that with its address, whether it has replayed up to `$1`, and whether its role is `$2`. Who has told no position for ten
/// seconds keeps the log and replays nothing; a subscriber has no roles of ours.
const STREAMING: &str = "SELECT r.application_name, \
    r.application_name || coalesce(' at ' || host(r.client_addr), ''), coalesce(r.replay_lsn >= $1::pg_lsn, false), \
    coalesce(r.usename = $2, false) \
    FROM pg_stat_replication r \
    WHERE r.state IS DISTINCT FROM 'backup' \
      AND (r.replay_lsn IS NOT NULL OR r.backend_start > clock_timestamp() - interval '10 s') \
      AND r.pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active AND slot_type = 'logical') \
    ORDER BY 2";
/// Slots are kept for standbys: at these there is none. `$1`: how the names of members' slots begin.
const AWAY: &str = "SELECT regexp_replace(slot_name, '^' || $1, '') FROM pg_replication_slots \
    WHERE slot_type = 'physical' AND NOT active ORDER BY 1";

/// One that streams.
struct Standby {
    name: String,
    /// With its address, as people are told.
    whence: String,
    has_it: bool,
    /// It is a member of the group, and not the operator's own.
    is_member: bool,
}

/// Waits until every standby that streams has replayed all that is committed here by now, and says which have. Without
/// patience one look is made. Who is late on purpose, or away, is named and not waited for, and so is a member
/// after a few seconds.
///
/// `former`: a login that is taken away, with which somebody may be inside there.
pub(super) async fn follow(
    context: &Context<'_>,
    timeout: Option<Duration>,
    former: Option<&Ident>,
) -> Result<Vec<String>, Error> {
    let host = context.host;
    let late = &host.settings().standbys.late;
    let until = Instant::now() + timeout.unwrap_or_default();
    let members_until = until.min(Instant::now() + MEMBER_TIMEOUT);
    // What is flushed: a standby cannot have more, and a commit is not over before it is.
    let committed: String = sqlx::query_scalar("SELECT pg_current_wal_flush_lsn()::text")
        .fetch_one(host.server())
        .await?;
    let mut met = BTreeSet::new();
    let mut has_unmanaged = false;
    loop {
        let all = streaming(host, &committed).await?;
        met.extend(all.iter().map(|standby| standby.whence.clone()));
        has_unmanaged |= all.iter().any(|standby| !standby.is_member);
        let now = Instant::now();
        let behind = |standby: &&Standby| {
            !standby.has_it && !late.contains(&standby.name) && (!standby.is_member || now < members_until)
        };
        let behind: Vec<&str> = all
            .iter()
            .filter(behind)
            .map(|standby| standby.whence.as_str())
            .collect();
        if behind.is_empty() || timeout.is_none() {
            let mut lines = describe_standbys(host, &all, &met).await?;
            lines.extend(former.filter(|_| has_unmanaged).map(stays_inside));
            return Ok(lines);
        }
        if now >= until {
            let why = format!(
                "{} of {} standbys are behind: {}",
                behind.len(),
                all.len(),
                behind.join(", ")
            );
            return Err(Error::retry("STANDBY_BEHIND", why));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn streaming(host: &Host, committed: &str) -> Result<Vec<Standby>, Error> {
    let query = sqlx::query_as(STREAMING).bind(committed).bind(REPLICATOR);
    let rows: Vec<(String, String, bool, bool)> = query.fetch_all(host.server()).await?;
    let standby = |(name, whence, has_it, is_member)| Standby {
        name,
        whence,
        has_it,
        is_member,
    };
    Ok(rows.into_iter().map(standby).collect())
}

/// Who has it, and who was not waited for. `met`: all who streamed since this was begun.
async fn describe_standbys(
    host: &Host,
    all: &[Standby],
    met: &BTreeSet<String>,
) -> Result<Vec<String>, Error> {
    let (have, behind): (Vec<&Standby>, Vec<&Standby>) = all.iter().partition(|standby| standby.has_it);
    let names: Vec<&str> = have.iter().map(|standby| standby.whence.as_str()).collect();
    let mut lines = vec![match all.len() {
        0 => "standbys: none is streaming".to_owned(),
        many => format!(
            "standbys: {} of {many} have replayed the change: {}",
            have.len(),
            names.join(", ")
        ),
    }];
    let mut empty: Vec<String> = sqlx::query_scalar(AWAY)
        .bind(SLOT_PREFIX)
        .fetch_all(host.server())
        .await?;
    // A slot is mostly named as its standby.
    empty.retain(|slot| !met.iter().any(|whence| whence.split(" at ").next() == Some(slot)));
    let gone = met
        .iter()
        .filter(|whence| all.iter().all(|standby| standby.whence != **whence));
    let behind = behind.iter().map(|standby| (&standby.whence, "behind"));
    let away = gone.chain(&empty).map(|name| (name, "disconnected"));
    lines.extend(
        behind
            .chain(away)
            .map(|(name, how)| format!("standby {name}: {how}; the step did not wait for it")),
    );
    Ok(lines)
}

/// A primary ends no session on a standby.
fn stays_inside(former: &Ident) -> String {
    let login = former.as_str();
    format!("standbys: open sessions of {login} are not terminated on unmanaged standbys")
}
