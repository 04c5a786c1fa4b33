//! Marks the agent's own sessions, so that the reader of PostgreSQL's log can recognise them and the operation that
//! each one serves.
//!
//! The role alone is not enough. A person on the Unix socket uses the same role as the agent, and a tenant uses the
//! same role as the agent's probes. So the agent appends a mark to its `application_name`: a serial number and its MAC.
//!
//! A copied mark is useless. Other sessions can see a mark only after its login was logged, and the log reader accepts
//! each mark only once.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::hmac;
use reeve_domain::ids::OperationId;
use serde::{Deserialize, Serialize};
use sqlx::postgres::PgConnectOptions;

use crate::sql;
use crate::sql::command::Kind;

/// The agent's role on a server that it runs itself.
pub const SUPERUSER: &str = "ctl_agent";
/// The prefix of the log line that is written instead of a script that contains a password.
pub const ANNOUNCED: &str = "reeve-agent runs: ";
/// Begins the `application_name` of a person's session from `reeve-agent psql`. The percent-encoded OS user follows.
pub const EMERGENCY_SESSION: &str = "reeve-psql:";
/// Begins the comment with which `reeve-agent psql` writes its reason to PostgreSQL's log.
pub const EMERGENCY_REASON: &str = "-- reason for emergency access: ";
/// A regular expression for an `application_name` that has a mark. It does not show that the mark is genuine.
pub(crate) const MARKED: &str = " [0-9a-f]+[.][0-9a-f]{16} ";

/// The length to which the name before a mark is cut, because PostgreSQL keeps only 63 bytes of an `application_name`.
const NAME_CHARS_MAX: usize = 12;
/// How many serial numbers are remembered. A mark is refused if this many later ones were logged before it.
const SEEN_MAX: usize = 256;

static KEY: OnceLock<hmac::Key> = OnceLock::new();
static SERIAL: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    static OPERATION: String;
}

/// Runs `work` for an operation, or for none if `id` is empty.
pub fn for_operation<F: Future>(id: &str, work: F) -> impl Future<Output = F::Output> + use<F> {
    let id = OperationId::parse(id).map(|id| id.to_string());
    OPERATION.scope(id.unwrap_or_default(), work)
}

fn operation() -> Option<String> {
    OPERATION.try_with(String::clone).ok().filter(|id| !id.is_empty())
}

/// Sets the MAC key. With a persistent key, marks from an earlier run of the agent are recognised too. Only the first
/// call in a process sets the key.
pub fn set_key(secret: impl FnOnce() -> Vec<u8>, seen: &Seen) {
    KEY.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, &secret()));
    // Serial numbers come from the clock, which may have been set back. Continue after the highest one seen.
    let used = seen.0.last().copied().unwrap_or_default();
    SERIAL.fetch_max(used + 1, Ordering::Relaxed);
}

/// An `application_name` for one connection.
pub fn marked(name: &str) -> String {
    SERIAL.fetch_max(jiff::Timestamp::now().as_millisecond().unsigned_abs() * 1_000, Ordering::Relaxed);
    let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
    let name: String = name.chars().filter(|c| *c != ' ').take(NAME_CHARS_MAX).collect();
    let operation = operation().unwrap_or_else(|| "-".to_owned());
    format!("{name} {serial:x}.{} {operation}", mac(serial, &operation))
}

/// The options for one connection. A migration's session is not marked, since it runs the tenant's SQL.
pub(crate) fn mark(options: PgConnectOptions) -> PgConnectOptions {
    let name = options.get_application_name().unwrap_or("reeve-agent").to_owned();
    match (options.get_username() == SUPERUSER, name.as_str()) {
        // Leave the name unchanged. On a shared server, an agent that takes over uses this name to find its
        // predecessor's sessions.
        (true, name) if name.contains(" @") => options,
        (true, _) | (false, "reeve-probe" | "reeve-backup" | "reeve-cdc") => {
            options.application_name(&marked(&name))
        }
        _ => options,
    }
}

fn mac(serial: u64, operation: &str) -> String {
    let key = KEY.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()));
    let tag = hmac::sign(key, format!("{serial} {operation}").as_bytes());
    hex::encode(&tag.as_ref()[..8])
}

/// The serial numbers of the latest marks in the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Seen(BTreeSet<u64>);

impl Seen {
    /// Returns the operation, which may be empty, if the name has a genuine and unused mark.
    pub fn accept(&mut self, application_name: &str) -> Option<String> {
        let mut words = application_name.split(' ').skip(1);
        let (serial, tag) = words.next()?.split_once('.')?;
        let (serial, operation) = (u64::from_str_radix(serial, 16).ok()?, words.next()?);
        let is_forgotten = self.0.len() >= SEEN_MAX && self.0.first() > Some(&serial);
        if tag != mac(serial, operation) || is_forgotten || !self.0.insert(serial) {
            return None;
        }
        if self.0.len() > SEEN_MAX {
            self.0.pop_first();
        }
        Some(operation.trim_matches('-').to_owned())
    }
}

/// Appends the current operation's id to the script, as a comment. A pooled session serves many operations, so its
/// `application_name` cannot name the right one.
pub(crate) fn with_operation(script: String) -> String {
    match operation() {
        Some(id) => format!("{script}\n/* {id} */"),
        None => script,
    }
}

/// The operation that `with_operation` added.
pub fn operation_of(script: &str) -> Option<String> {
    let (_, id) = script.strip_suffix(" */")?.rsplit_once("\n/* ")?;
    Some(OperationId::parse(id).ok()?.to_string())
}

/// If the script sets a password, returns SQL to run before it. That SQL turns off the session's statement logging, so
/// that the password is not logged. It then logs the script's changes itself, without their literals.
pub(crate) fn announcement(script: &str) -> Option<String> {
    if !script.contains("PASSWORD '") {
        return None;
    }
    let statements = sql::statements(script, true, &|_| true);
    let changes = statements.iter().filter(|one| one.command.kind != Kind::Statement);
    let changes: Vec<&str> = changes.map(|one| one.text.as_str()).collect();
    let text = with_operation(changes.join("; ").replace(['\'', '\\', '$'], "?"));
    Some(format!(
        "SET log_statement = 'none'; SET pgaudit.log = 'none'; \
         DO $$ BEGIN RAISE LOG '{ANNOUNCED}%', '{text}'; END $$"
    ))
}
