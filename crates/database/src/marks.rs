//! Marks the agent's own sessions. The code that reads PostgreSQL's log uses the marks to recognise these sessions,
//! and to find the operation that each session belongs to.
//!
//! A session's role is not enough to recognise the agent. A person who connects through the Unix socket uses the
//! agent's role, and the agent's probes use a tenant's role. So the agent appends a mark to its `application_name`.
//! The mark is a serial number and a MAC of that number.
//!
//! A copied mark is useless, because the log reader accepts each mark only once. By the time that another session can
//! see a mark, PostgreSQL has already logged the agent's login with that mark.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::hmac;
use reeve_domain::ids::OperationId;
use serde::{Deserialize, Serialize};
use sqlx::postgres::PgConnectOptions;

use crate::sql;
use crate::sql::command::Kind;

/// The agent's role on a PostgreSQL server that the agent itself runs.
pub const SUPERUSER: &str = "ctl_agent";
/// The prefix of the summary line that is logged in place of a script that contains a password.
pub const ANNOUNCED: &str = "reeve-agent runs: ";
/// The prefix of the `application_name` of a session that a person opens with `reeve-agent psql`. The person's OS user
/// name follows, percent-encoded.
pub const EMERGENCY_SESSION: &str = "reeve-psql:";
/// The prefix of the SQL comment that `reeve-agent psql` sends to record the person's reason in PostgreSQL's log.
pub const EMERGENCY_REASON: &str = "-- reason for emergency access: ";
/// A regular expression for an `application_name` that has a mark. A match does not prove that the mark is genuine.
pub(crate) const MARKED: &str = " [0-9a-f]+[.][0-9a-f]{16} ";

/// The name that precedes a mark is truncated to this length, because PostgreSQL keeps only 63 bytes of an
/// `application_name`.
const NAME_CHARS_MAX: usize = 12;
/// How many serial numbers [`Seen`] remembers. It refuses a mark that is older than all of them, because it cannot
/// tell whether that mark was already used.
const SEEN_MAX: usize = 256;

static KEY: OnceLock<hmac::Key> = OnceLock::new();
static SERIAL: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    static OPERATION: String;
}

/// Runs `work` so that its sessions and scripts are marked with the operation `id`. If `id` is empty, the marks name
/// no operation.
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

/// Appends a new mark to `name`. Use the result as the `application_name` of one connection only.
pub fn marked(name: &str) -> String {
    SERIAL.fetch_max(jiff::Timestamp::now().as_millisecond().unsigned_abs() * 1_000, Ordering::Relaxed);
    let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
    let name: String = name.chars().filter(|c| *c != ' ').take(NAME_CHARS_MAX).collect();
    let operation = operation().unwrap_or_else(|| "-".to_owned());
    format!("{name} {serial:x}.{} {operation}", mac(serial, &operation))
}

/// Adds a new mark to the options for one connection. A migration's session is not marked, since it runs the tenant's
/// SQL.
pub(crate) fn mark(options: PgConnectOptions) -> PgConnectOptions {
    let name = options.get_application_name().unwrap_or("reeve-agent").to_owned();
    match (options.get_username() == SUPERUSER, name.as_str()) {
        // Leave the name unchanged. When another agent takes over a shared server, it finds this agent's sessions by
        // this name.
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
    /// If the name has a genuine and unused mark, returns the operation's id. The id is empty if the mark names no
    /// operation.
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

/// The operation id that `with_operation` appended to a script.
pub fn operation_of(script: &str) -> Option<String> {
    let (_, id) = script.strip_suffix(" */")?.rsplit_once("\n/* ")?;
    Some(OperationId::parse(id).ok()?.to_string())
}

/// If the script sets a password, returns SQL to run before the script. That SQL turns off the session's statement
/// logging, so that the password is not logged. It then logs the script's modifying statements, with their literals
/// removed.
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
