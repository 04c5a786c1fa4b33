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

const LOCAL: &str = "[local]";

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
        let words: Vec<&str> = waits.unwrap_or(title).split(' ').collect();
        // An adopted database's name may hold spaces. No command looks like an address, so take the last one.
        let from = words.iter().rposition(|word| is_address(word)).filter(|at| *at >= 2).unwrap_or(2);
        let command = words.get(from + 1..).filter(|rest| !rest.is_empty())?;
        Some(ProcessTitle {
            role: words[0].to_owned(),
            database: words[1..from].join(" "),
            is_local: words[from] == LOCAL,
            command: command.join(" "),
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

/// Whether the word is `[local]`, or a host with a port in parentheses.
fn is_address(word: &str) -> bool {
    let port = word.strip_suffix(')').and_then(|rest| rest.rsplit_once('('));
    word == LOCAL || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_databases_name_may_hold_spaces() {
        for (title, expected) in [
            ("app shop [local] idle in transaction", Some(("shop", "idle in transaction"))),
            ("app my old shop 10.0.0.7(40112) CREATE RULE waiting", Some(("my old shop", "CREATE RULE"))),
            ("app a [local] b(1) ::1(40112) SELECT", Some(("a [local] b(1)", "SELECT"))),
            ("app my shop [local]", None),
            ("checkpointer", None),
        ] {
            let parsed = ProcessTitle::parse(&format!("postgres: {title}\0"));
            let parts = parsed.as_ref().map(|title| (title.database.as_str(), title.command.as_str()));
            assert_eq!(parts, expected, "{title}");
        }
    }
}
