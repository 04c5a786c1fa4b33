//! Parses a line of PostgreSQL's JSON log, and classifies it by the C function that wrote it.
//!
//! With `RAISE`, a client can forge a line's message, severity and SQLSTATE. It cannot forge the C function, the
//! session or the role.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use reeve_domain::group::usage::crashes::Crash;
use serde::Deserialize;

/// Prefixes of the names of some PostgreSQL source files. These files only relay errors that come from a user's
/// function or from another server.
const RELAYS: [&str; 9] =
    ["pl_", "plperl", "plpy_", "pltcl", "plv8", "SPI.", "Util.", "dblink.", "connection."];
/// Keywords that begin a statement whose command tag is another word: `TABLE t` has the tag `SELECT`.
const OTHER_TAGS: [&str; 6] = ["with", "values", "table", "end", "abort", "analyse"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Line {
    timestamp: String,
    #[serde(skip)]
    pub time_ms: i64,
    /// The role that logged in, or that the client is trying to log in as.
    pub user: String,
    pub dbname: String,
    pub remote_host: String,
    pub remote_port: u16,
    pub session_id: String,
    /// The number of this line within its session, starting at 1.
    pub line_num: u64,
    /// The tag of the running command, or the phase of the login.
    pub ps: String,
    /// The session's virtual transaction id.
    pub vxid: String,
    error_severity: String,
    pub state_code: String,
    pub message: String,
    pub detail: String,
    pub hint: String,
    pub context: String,
    /// The session's `application_name` at the time of this line.
    application_name: String,
    /// The statement that failed. It is present only for roles whose failed statements are logged.
    pub statement: String,
    /// PostgreSQL's id of the running statement, or 0.
    pub query_id: i64,
    pub func_name: String,
    file_name: String,
    backend_type: String,
    /// Why the rest of the line was lost. This is set if only the fields before the message could be read.
    #[serde(skip)]
    pub lost: Option<String>,
}

pub(super) enum Event<'a> {
    /// The client has authenticated. With peer authentication, this holds its OS user.
    Authenticated(Option<&'a str>),
    /// The login is complete. This holds the text of the log message from the `application_name` to the end.
    Authorized(&'a str),
    Statement(&'a str),
    /// A prepared statement whose text cannot be separated from the name that the client gave it.
    Ambiguous,
    FunctionCall,
    Pgaudit(PgauditEntry),
    /// PostgreSQL's descriptions of the objects that a CASCADE drops.
    Cascade(Vec<&'a str>),
    Refused,
    /// A statement failed before it ran, and so was not logged.
    Failed,
    /// `RAISE LOG` wrote the line.
    Raised,
    /// The server has started, so all earlier sessions have ended.
    Started,
    /// A reload changed a setting: its name, and its new value or `None` for the default.
    Reloaded(&'a str, Option<&'a str>),
    Other,
}

pub(super) struct PgauditEntry {
    /// The entry is for an access to an audited table, and not for DDL.
    pub is_access: bool,
    /// The command tag, such as "SELECT".
    pub command: String,
    pub statement_id: String,
    pub object: String,
    pub text: String,
}

impl Line {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Line> {
        // A client can get bytes into the log that are not UTF-8.
        let mut line: Line = serde_json::from_str(&String::from_utf8_lossy(bytes)).ok()?;
        let time: DateTime = line.timestamp.get(..23)?.parse().ok()?;
        line.time_ms = TimeZone::UTC.to_timestamp(time).ok()?.as_millisecond();
        Some(line)
    }

    /// Parses only the fields before the message, for a line that is damaged or too long. Those fields identify the
    /// session.
    pub(crate) fn parse_start(bytes: &[u8], why: String) -> Option<Line> {
        let end = memchr::memmem::find(bytes, b",\"message\":")?;
        let mut line = Line::parse(&[&bytes[..end], b"}".as_slice()].concat())?;
        line.lost = Some(why);
        Some(line)
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self.error_severity.as_str(), "ERROR" | "FATAL")
    }

    /// Whether the running statement has failed. After a FATAL error, the statement may have been committed.
    pub(super) fn fails_statement(&self) -> bool {
        self.error_severity == "ERROR"
    }

    /// The id of the application's end user. An application passes this id in `application_name`, percent-encoded and
    /// prefixed with `user:`.
    pub(super) fn application_user(&self) -> String {
        let encoded = self.application_name.strip_prefix("user:").unwrap_or_default();
        percent_encoding::percent_decode_str(encoded).decode_utf8_lossy().into_owned()
    }

    pub(super) fn ends_session(&self) -> bool {
        self.error_severity == "FATAL" || self.func_name == "log_disconnections"
    }

    /// Whether the line reports the start or the end of a session whose client has authenticated.
    pub(super) fn is_login_or_logout(&self) -> bool {
        match self.func_name.as_str() {
            "PerformAuthentication" => matches!(self.event(), Event::Authorized(_)),
            other => other == "log_disconnections",
        }
    }

    pub(crate) fn is_logging_in(&self) -> bool {
        matches!(self.ps.as_str(), "authentication" | "startup")
    }

    pub(super) fn session_start_ms(&self) -> i64 {
        let seconds = self.session_id.split('.').next().unwrap_or_default();
        u32::from_str_radix(seconds, 16).map_or(0, |seconds| i64::from(seconds) * 1_000)
    }

    pub(super) fn event(&self) -> Event<'_> {
        let event = if self.is_error() { self.error() } else { self.notice() };
        event.unwrap_or(Event::Other)
    }

    /// Whether the error may come from a user's function or from another server.
    pub(super) fn is_relayed(&self) -> bool {
        self.file_name.is_empty() || RELAYS.iter().any(|file| self.file_name.starts_with(file))
    }

    /// Whether PL/pgSQL itself found that a row lacks a column, as a trigger does after the column was dropped.
    pub(super) fn is_missing_field(&self) -> bool {
        self.state_code == "42703" && self.file_name == "pl_exec.c" && self.func_name != "exec_stmt_raise"
    }

    /// The crash that the postmaster reports in this line. The line's DETAIL quotes a statement, and is not read.
    pub(super) fn crash(&self) -> Option<Crash> {
        let is_exit = self.backend_type == "postmaster" && self.func_name == "LogChildExit";
        if is_exit { Crash::from_message(&self.message) } else { None }
    }

    /// Whether a command has failed that can leave an invalid index.
    pub(super) fn is_failed_index_change(&self) -> bool {
        self.is_error()
            && ["CREATE INDEX", "REINDEX", "DROP INDEX"].iter().any(|tag| self.ps.starts_with(tag))
    }

    fn error(&self) -> Option<Event<'_>> {
        let is_unlogged = matches!(self.ps.as_str(), "PARSE" | "BIND") && !self.statement.is_empty();
        match self.state_code.as_str() {
            "42501" | "28000" | "28P01" if !self.is_relayed() => Some(Event::Refused),
            // Never record the text of a syntax error: it may be anything, such as a pasted password.
            "42601" => None,
            _ => is_unlogged.then_some(Event::Failed),
        }
    }

    fn notice(&self) -> Option<Event<'_>> {
        let message = self.message.as_str();
        Some(match (self.file_name.as_str(), self.func_name.as_str()) {
            ("auth.c", "set_authn_id") => {
                let (_, identity) = message.split_once("identity=\"")?;
                Event::Authenticated(identity.split_once("\" method=peer ").map(|(user, _)| user))
            }
            ("postinit.c", "PerformAuthentication") => {
                Event::Authorized(message.split_once(" application_name=").unwrap_or_default().1)
            }
            ("postgres.c", "exec_simple_query") => Event::Statement(message.strip_prefix("statement: ")?),
            ("postgres.c", "exec_execute_message") => self.executed(message.strip_prefix("execute ")?),
            ("fastpath.c", "HandleFunctionRequest") => Event::FunctionCall,
            ("pgaudit.c", "log_audit_event") => {
                let [kind, statement_id, _, _, command, _, object, text] =
                    csv(message).first_chunk::<8>()?.clone();
                Event::Pgaudit(PgauditEntry {
                    is_access: kind.ends_with("OBJECT"),
                    command,
                    statement_id,
                    object,
                    text,
                })
            }
            // PostgreSQL names a single dropped object in the message, and lists several in the detail.
            ("dependency.c", "reportDependentObjects") => {
                let list = if self.detail.is_empty() { message } else { &self.detail };
                Event::Cascade(list.split("drop cascades to ").skip(1).map(str::trim_end).collect())
            }
            ("pl_exec.c", "exec_stmt_raise") => Event::Raised,
            ("xlog.c", "StartupXLOG") if message.starts_with("database system was ") => Event::Started,
            // Match by process type, because the line lacks the function's name if `log_error_verbosity` is lowered.
            _ if self.backend_type == "postmaster" => {
                let (name, change) = message.strip_prefix("parameter \"")?.split_once("\" ")?;
                match change.strip_prefix("changed to \"") {
                    Some(value) => Event::Reloaded(name, value.strip_suffix('"')),
                    None if change.starts_with("removed from") => Event::Reloaded(name, None),
                    None => return None,
                }
            }
            _ => return None,
        })
    }

    /// Extracts the statement from "NAME: STATEMENT". The client chooses the name, and the name may contain ": " too.
    /// The split is therefore made at the ": " that is followed by text that fits the logged command tag. If no
    /// separator fits, or several do, the result is `Event::Ambiguous`.
    fn executed<'a>(&self, text: &'a str) -> Event<'a> {
        let tag = self.ps.split(' ').next().unwrap_or_default();
        let fits = |rest: &&str| {
            let code = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '(' || c == ';');
            let word = code.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
            let is_verb = |verb: &&str| !verb.is_empty() && verb.eq_ignore_ascii_case(word);
            code.starts_with("--")
                || code.starts_with("/*")
                || is_verb(&tag)
                || OTHER_TAGS.iter().any(is_verb)
        };
        let mut candidates = text.match_indices(": ").map(|(at, _)| &text[at + 2..]).filter(fits);
        match (candidates.next(), candidates.next()) {
            (Some(statement), None) => Event::Statement(statement),
            _ => Event::Ambiguous,
        }
    }
}

fn csv(text: &str) -> Vec<String> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            c => field.push(c),
        }
    }
    fields.push(field);
    fields
}
