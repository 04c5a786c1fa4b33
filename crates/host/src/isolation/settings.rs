//! Checks that the server runs with the settings that Reeve depends on (isolation rule F12), and reports any other
//! setting that `ALTER SYSTEM` has changed (rule F9).

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::isolation::found;
use reeve_domain::group::config::protected::protection;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use sqlx::PgConnection;

use crate::audit_log::settings::other_libraries;
use crate::config_files::conf::without;
use crate::handle::Host;

/// Settings from `ALTER SYSTEM`, which take precedence over the generated file.
const OVERRIDES: &str = "SELECT DISTINCT ON (name) name, setting FROM pg_file_settings \
    WHERE name IS NOT NULL AND sourcefile <> current_setting('config_file') ORDER BY name, seqno DESC";
/// A group's configuration may change this setting, but the value may list only allowed libraries.
const PRELOADED: &str = "shared_preload_libraries";
/// The agent changes these two settings when the group gets its first standby or loses its last standby. A finding
/// with one of these subjects is checked a second time, because PostgreSQL may not have reloaded the setting yet.
const OF_MEMBERS: [&str; 2] = ["setting ssl_key_file", "setting restart_after_crash"];
const RELOAD_PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn check(host: &Host, session: &mut PgConnection) -> Result<Vec<ObservedFinding>, Error> {
    let found = compare(host, session).await?;
    if !found.iter().any(|one| OF_MEMBERS.contains(&one.subject.as_str())) {
        return Ok(found);
    }
    drop(host.config_files().lock().await);
    tokio::time::sleep(RELOAD_PAUSE).await;
    compare(host, session).await
}

async fn compare(host: &Host, session: &mut PgConnection) -> Result<Vec<ObservedFinding>, Error> {
    let wanted = host.config_files().wanted_settings();
    let names: Vec<&str> = wanted.iter().map(|(name, _)| *name).chain([PRELOADED]).collect();
    // Read the values that a new session gets, and not those that this session set for itself.
    let rows: Vec<(String, Option<String>)> =
        sqlx::query_as("SELECT name, reset_val FROM pg_settings WHERE name = ANY ($1)")
            .bind(&names)
            .fetch_all(&mut *session)
            .await?;
    let is: BTreeMap<String, Option<String>> = rows.into_iter().collect();
    let mut all = Vec::new();
    for (name, wanted) in wanted {
        let is = is.get(name).cloned().flatten().unwrap_or_default();
        if is != wanted {
            let detail = format!("it is {is:?} and should be {wanted:?}");
            all.push(found(Rule::Setting, None, format!("setting {name}"), detail));
        }
    }
    let libraries = is.get(PRELOADED).cloned().flatten().unwrap_or_default();
    let inherited = host.installation().inherited(PRELOADED).unwrap_or_default();
    if let Some(why) = protection(PRELOADED, &without(&other_libraries(&libraries), &inherited)) {
        let detail = format!("it is {libraries:?}, and {why}");
        all.push(found(Rule::Setting, None, format!("setting {PRELOADED}"), detail));
    }
    let beside: Vec<(String, String)> = sqlx::query_as(OVERRIDES).fetch_all(&mut *session).await?;
    all.extend(beside.into_iter().map(|(name, value)| {
        let (rule, detail) = match protection(&name, &value) {
            Some(_) => (Rule::Setting, ""),
            None => (Rule::RoleSetting, "use `reeve group config set`, then ALTER SYSTEM RESET"),
        };
        found(rule, None, format!("setting {name}: set by ALTER SYSTEM or another file"), detail)
    }));
    Ok(all)
}
