//! Keeps one replication slot for each member that follows this one, and drops the slots of other members.

use reeve_database::Error;
use sqlx::PgConnection;
use tracing::{info, warn};

use super::topology::slot_name;
use crate::handle::Host;
use crate::members::SLOT_PREFIX;

/// The most WAL that a disconnected standby's slot keeps on a taken-over server without `max_slot_wal_keep_size`. Reeve
/// does not set that limit there, because it would apply to other programs' slots too.
const WAL_BYTES_MAX: i64 = 4 << 30;

/// Lists the members' slots, and whether each counts as lost. `$2` is [`WAL_BYTES_MAX`], or NULL. That limit spares a
/// connected standby, which would only move a new slot back to its own position.
const LIST: &str = "SELECT slot_name::text, coalesce(wal_status = 'lost' \
        OR CASE WHEN NOT active AND NOT pg_is_in_recovery() AND current_setting('max_slot_wal_keep_size') = '-1' \
            THEN pg_current_wal_lsn() - restart_lsn > $2 END, false), active_pid \
    FROM pg_replication_slots WHERE slot_type = 'physical' AND starts_with(slot_name, $1)";

/// The result of one call to `maintain`.
pub(super) struct Outcome {
    /// The members whose slots were replaced because the slots had lost WAL, or kept too much.
    pub lost: Vec<String>,
    /// False if a slot could not be dropped yet because it is still in use.
    pub is_settled: bool,
}

pub(super) async fn maintain(
    host: &Host,
    session: &mut PgConnection,
    members: &[String],
) -> Result<Outcome, Error> {
    let limit = host.installation().is_taken_over().then_some(WAL_BYTES_MAX);
    let query = sqlx::query_as(LIST).bind(SLOT_PREFIX).bind(limit);
    let slots: Vec<(String, bool, Option<i32>)> = query.fetch_all(&mut *session).await?;
    let mut missing: Vec<&String> = members.iter().collect();
    missing.retain(|member| slots.iter().all(|(slot, ..)| *slot != slot_name(member)));
    let (mut lost, mut is_settled) = (Vec::new(), true);
    for (slot, is_lost, user) in slots {
        let member = members.iter().find(|member| slot_name(member) == slot);
        if member.is_some() && !is_lost {
            continue;
        }
        if let Some(pid) = user {
            let terminate = sqlx::query("SELECT pg_terminate_backend($1)").bind(pid);
            terminate.execute(&mut *session).await?;
            is_settled = false;
            continue;
        }
        let drop = sqlx::query("SELECT pg_drop_replication_slot($1)").bind(&slot);
        drop.execute(&mut *session).await?;
        match member {
            Some(member) => {
                warn!(member, "a standby's slot has lost WAL or keeps too much; replacing it");
                missing.push(member);
                lost.push(member.clone());
            }
            None => info!(slot, "dropped a replication slot that no member uses"),
        }
    }
    for member in missing {
        let create = sqlx::query("SELECT pg_create_physical_replication_slot($1, true)");
        let created = create.bind(slot_name(member)).execute(&mut *session).await;
        created.map_err(|error| Error::from(error).of(format!("the slot of {member} cannot be created")))?;
    }
    Ok(Outcome { lost, is_settled })
}
