//! Keeps one replication slot for each member that follows this one, and drops the slots of other members.

use reeve_database::Error;
use sqlx::PgConnection;
use tracing::{info, warn};

use super::topology::slot_name;
use crate::members::SLOT_PREFIX;

const LIST: &str = "SELECT slot_name::text, coalesce(wal_status = 'lost', false), active_pid \
    FROM pg_replication_slots WHERE slot_type = 'physical' AND starts_with(slot_name, $1)";

/// The result of one call to `maintain`.
pub(super) struct Outcome {
    /// The members whose slots were replaced because the slots had lost WAL.
    pub lost: Vec<String>,
    /// False if a slot could not be dropped yet because it is still in use.
    pub is_settled: bool,
}

pub(super) async fn maintain(session: &mut PgConnection, members: &[String]) -> Result<Outcome, Error> {
    let query = sqlx::query_as(LIST).bind(SLOT_PREFIX);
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
                warn!(member, "a standby's slot has lost WAL; replacing it");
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
