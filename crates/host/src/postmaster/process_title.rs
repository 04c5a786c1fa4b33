//! Parses a backend's process title, which can be read even when no connection can be opened.
//!
//! ```text
//! postgres: t_0123456789ab_a t_0123456789ab 10.0.0.7(40112) CREATE RULE waiting
//!           └ role           └ database     └ from          └ command   └ for a lock
//! ```

use reeve_database::roles::DUMP_ROLE;
use reeve_domain::TenantId;

/// Commands that applications run routinely.
const EVERYDAY: [&str; 11] =
    ["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "COPY", "CALL", "FETCH", "COMMIT", "PARSE", "BIND"];

/// The title of a session, or of a backend that is still logging in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProcessTitle {
    pub(crate) role: String,
    database: String,
    is_local: bool,
    /// A statement's tag, `idle`, `idle in transaction`, `authentication` or `startup`.
    pub(crate) command: String,
    pub(crate) is_waiting: bool,
}

impl ProcessTitle {
    /// `None` if the process has exited.
    pub(crate) fn of(pid: i32) -> Option<ProcessTitle> {
        let title = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        ProcessTitle::parse(&String::from_utf8_lossy(&title))
    }

    pub(crate) fn parse(title: &str) -> Option<ProcessTitle> {
        let title = title.strip_prefix("postgres: ")?.trim_end_matches(['\0', ' ']);
        let waits = title.strip_suffix(" waiting");
        let mut words = waits.unwrap_or(title).splitn(4, ' ');
        Some(ProcessTitle {
            role: words.next()?.to_owned(),
            database: words.next()?.to_owned(),
            is_local: words.next()? == "[local]",
            command: words.next()?.to_owned(),
            is_waiting: waits.is_some(),
        })
    }

    pub(crate) fn is_dump(&self) -> bool {
        self.role == DUMP_ROLE
    }

    pub(crate) fn is_tenants(&self) -> bool {
        let tenant = self.role.rsplit_once("_new_").or_else(|| self.role.rsplit_once('_'));
        tenant.is_some_and(|(tenant, _)| TenantId::parse(tenant).is_ok())
    }

    pub(crate) fn is_superusers(&self) -> bool {
        self.role == "ctl_agent" && self.is_local
    }

    /// Whether this backend's login is blocked by a lock that every login needs. A lock that affects only this
    /// backend's database does not count.
    pub(crate) fn is_login_blocked(&self) -> bool {
        let is_ours = self.is_superusers() && self.database == "postgres";
        self.is_waiting && (self.command == "authentication" || is_ours && self.is_logging_in())
    }

    pub(crate) fn is_in_a_statement(&self) -> bool {
        !self.is_logging_in() && !self.command.starts_with("idle")
    }

    pub(crate) fn is_everyday(&self) -> bool {
        EVERYDAY.contains(&self.command.as_str())
    }

    pub(crate) fn is_logging_in(&self) -> bool {
        matches!(self.command.as_str(), "authentication" | "startup")
    }
}
