//! The PostgreSQL settings that the audit log depends on.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use reeve_database::Server;
use reeve_database::schema::audited_tables::AUDIT_ROLE;

use super::databases::Databases;
use super::{Auditing, Problem};
use crate::installation::settings::AuditSettings;
use crate::installation::{has_library, quote_setting};

pub(crate) const PRELOADED: &str = "shared_preload_libraries";
const PGAUDIT: &str = "pgaudit";

/// The settings that the agent writes to postgresql.conf. If one of them has another value, the agent reports a
/// problem.
pub(crate) const WANTED: [(&str, &str); 18] = [
    ("logging_collector", "on"),
    ("log_destination", "jsonlog"),
    ("log_directory", "log"),
    ("log_filename", "postgresql-%Y-%m-%d_%H%M%S.log"),
    ("log_file_mode", "0600"),
    ("log_timezone", "UTC"),
    ("lc_messages", "C"),
    // With this value, each log line names the C function that wrote it. No client can forge that name.
    ("log_error_verbosity", "verbose"),
    // PostgreSQL uses a notice to list the objects that CASCADE drops.
    ("log_min_messages", "notice"),
    ("log_connections", "on"),
    ("log_disconnections", "on"),
    ("log_statement", "ddl"),
    ("log_min_error_statement", "panic"),
    // With this value, each log line has the command tag of the running statement.
    ("update_process_title", "on"),
    ("pgaudit.log", "ddl,role"),
    ("pgaudit.role", AUDIT_ROLE),
    ("pgaudit.log_parameter", "off"),
    ("pgaudit.log_statement", "on"),
];

/// The lines for postgresql.conf.
pub(crate) fn conf() -> String {
    let lines = WANTED.map(|(name, value)| format!("{name} = {}\n", quote_setting(value)));
    lines.concat()
}

/// Removes pgaudit from a value of `shared_preload_libraries`.
pub(crate) fn other_libraries(libraries: &str) -> String {
    let others = libraries.split(',').map(str::trim);
    let others: Vec<&str> = others.filter(|name| !["", PGAUDIT].contains(name)).collect();
    others.join(",")
}

pub(crate) fn has_pgaudit(libraries: &str) -> bool {
    libraries.split(',').any(|name| name.trim() == PGAUDIT)
}

/// The setting's name for use in a record. `None` if the audit log does not depend on the setting.
pub(crate) fn watched(name: &str) -> Option<&'static str> {
    let names = WANTED.iter().map(|(name, _)| *name);
    let known = names.chain([PRELOADED]).find(|known| *known == name);
    known.or((name.split('.').next() == Some(PGAUDIT)).then_some(PGAUDIT))
}

impl Auditing {
    pub(crate) fn new(settings: &AuditSettings, bin_dir: &Path, server: &Server) -> Auditing {
        Auditing {
            names: server.names().clone(),
            databases: Databases::of(server),
            wants_pgaudit: AtomicBool::new(settings.pgaudit && has_library(bin_dir, PGAUDIT)),
            ..Auditing::default()
        }
    }

    /// The value of `shared_preload_libraries`: `others`, plus pgaudit if it is wanted.
    pub(crate) fn libraries(&self, others: &str) -> String {
        match (self.wants_pgaudit.load(Ordering::Relaxed), others.trim()) {
            (false, others) => others.to_owned(),
            (true, "") => PGAUDIT.to_owned(),
            (true, others) => format!("{others},{PGAUDIT}"),
        }
    }

    /// Stops loading pgaudit if it caused PostgreSQL's start to fail. Returns whether pgaudit was turned off.
    pub(crate) fn give_up_pgaudit(&self, failure: &str) -> bool {
        let is_cause = failure.contains("\"pgaudit\"") || failure.contains("/pgaudit.so");
        let gives_up = is_cause && self.wants_pgaudit.swap(false, Ordering::Relaxed);
        if gives_up {
            let detail = "PostgreSQL cannot load pgaudit, and starts with only its own logging";
            self.report(Problem::LoggingChanged.record(detail));
        }
        gives_up
    }
}
