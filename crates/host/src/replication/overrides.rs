//! Undoes `ALTER SYSTEM` for the settings that durability depends on.
//!
//! An override does not make the member unhealthy. An unhealthy primary would cause a failover, which could lose the
//! commits that were acknowledged while the override was in force.

use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use sqlx::PgConnection;
use tokio::time::sleep;
use tracing::info;

use super::member::Member;
use super::primary::checkpoint;

const PERIOD: Duration = Duration::from_millis(250);
const ACTIVITY: &str = "overrides";

const STANDBY_NAMES: &str = "synchronous_standby_names";
const RESETS: [(&str, &str); 4] = [
    (STANDBY_NAMES, "ALTER SYSTEM RESET synchronous_standby_names"),
    ("synchronous_commit", "ALTER SYSTEM RESET synchronous_commit"),
    ("fsync", "ALTER SYSTEM RESET fsync"),
    ("full_page_writes", "ALTER SYSTEM RESET full_page_writes"),
];
const IN_FORCE: &str = "SELECT name FROM pg_settings WHERE sourcefile LIKE '%/postgresql.auto.conf'";

impl Member {
    pub(super) async fn undo_overrides(self: Arc<Member>) {
        let mut checked = self.host.installation().settings_altered_at();
        loop {
            sleep(PERIOD).await;
            // A value that was removed from the file stays in force until the next reload.
            let altered_at = self.host.installation().settings_altered_at();
            let is_due = altered_at != checked || self.has_overrides() || !self.overrides(&[]).is_empty();
            if !is_due || !self.host.postmaster().is_started() {
                continue;
            }
            let reset = self.reset_overrides().await;
            if reset.is_ok() {
                checked = altered_at;
            }
            if reset.is_ok() || self.has_overrides() {
                self.note(ACTIVITY, reset);
            }
        }
    }

    /// Whether an override was found, and may still be in force.
    pub(super) fn has_overrides(&self) -> bool {
        self.memory.lock().has_overrides
    }

    /// Returns the entries of `RESETS` whose setting is in `postgresql.auto.conf` or in `in_force`. Skips
    /// `synchronous_standby_names` if the group has no standbys, because overriding it then cannot make commits less
    /// durable.
    fn overrides(&self, in_force: &[String]) -> Vec<(&'static str, &'static str)> {
        let altered = self.host.installation().altered_settings();
        let mut found = RESETS.to_vec();
        found.retain(|(name, _)| altered.contains_key(*name) || in_force.iter().any(|one| one == name));
        found.retain(|(name, _)| *name != STANDBY_NAMES || self.host.members().has_standbys());
        found
    }

    async fn find_overrides(&self) -> Result<(PgConnection, Vec<(&'static str, &'static str)>), Error> {
        let mut session = self.host.server().control("postgres").await?;
        let in_force: Vec<String> = sqlx::query_scalar(IN_FORCE).fetch_all(&mut session).await?;
        Ok((session, self.overrides(&in_force)))
    }

    async fn reset_overrides(&self) -> Result<(), Error> {
        if !self.overrides(&[]).is_empty() {
            self.memory.lock().has_overrides = true;
        }
        let (mut session, found) = self.find_overrides().await?;
        if !found.is_empty() {
            self.memory.lock().has_overrides = true;
            self.note::<()>(ACTIVITY, Err(overridden(&found)));
            for (_, statement) in found {
                sqlx::query(statement).execute(&mut session).await?;
            }
            self.host.postmaster().signal_reload()?;
        }
        if !self.has_overrides() {
            return Ok(());
        }
        // Check again in a new session. The postmaster handles the reload before it accepts another connection.
        let (mut session, left) = self.find_overrides().await?;
        if !left.is_empty() {
            return Err(overridden(&left));
        }
        if self.may_be_primary() {
            // `synchronous_standby_names` and `full_page_writes` take effect only once the checkpointer has reloaded.
            checkpoint(&mut session).await?;
        }
        self.memory.lock().has_overrides = false;
        info!("the settings that durability depends on are in force again");
        Ok(())
    }
}

fn overridden(found: &[(&str, &str)]) -> Error {
    let names: Vec<&str> = found.iter().map(|(name, _)| *name).collect();
    let why = format!(
        "ALTER SYSTEM overrides {}, so commits may not be durable until the agent resets the override",
        names.join(", ")
    );
    Error::retry("QUORUM", why)
}
