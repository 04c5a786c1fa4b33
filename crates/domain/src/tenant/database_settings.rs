//! Per-database PostgreSQL settings. An imported tenant keeps these settings from its source database.

use std::collections::BTreeMap;

use crate::group::Group;
use crate::group::config::protected::VALUE_BYTES_MAX;
use crate::machine::state::State;

/// Maps each setting's lower-case name to its value, as `SHOW` prints it.
pub type DatabaseSettings = BTreeMap<String, String>;

/// The capability that an agent reports if it applies a database's settings and can allow large objects.
pub const CAPABILITY: &str = "database_settings";

/// The allowed settings. They are harmless, because any session can already change them for itself. If the agent
/// depends on one of these settings, it overrides that setting in its own sessions. Custom settings are not allowed,
/// because they may belong to an extension or hold a secret.
const ALLOWED: &str = "search_path timezone timezone_abbreviations datestyle intervalstyle bytea_output \
    extra_float_digits default_text_search_config default_transaction_isolation lc_monetary lc_numeric lc_time \
    xmlbinary xmloption standard_conforming_strings array_nulls transform_null_equals statement_timeout lock_timeout \
    idle_in_transaction_session_timeout work_mem maintenance_work_mem jit random_page_cost effective_cache_size \
    default_statistics_target max_parallel_workers_per_gather";

/// Why a database cannot have a setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error("a tenant's database can have only these settings: {}", ALLOWED.replace(' ', ", "))]
    Name,
    #[error("a value must be one line of at most {VALUE_BYTES_MAX} bytes, without control characters")]
    Value,
}

/// Checks a setting, and returns its name in lower case. PostgreSQL decides whether the value is valid.
pub fn check(name: &str, value: &str) -> Result<String, SettingError> {
    let name = name.to_ascii_lowercase();
    if !ALLOWED.split(' ').any(|allowed| allowed == name) {
        return Err(SettingError::Name);
    }
    if value.len() > VALUE_BYTES_MAX || value.chars().any(char::is_control) {
        return Err(SettingError::Value);
    }
    Ok(name)
}

/// Why a group cannot hold a database that has settings or may have large objects. The standbys' agents are checked
/// too. If a standby with an older agent were promoted, that agent would remove the settings.
pub(crate) fn obstacle(state: &State, group: &Group) -> Option<String> {
    group.missing_capability(state, CAPABILITY, "for a database with settings or large objects")
}
