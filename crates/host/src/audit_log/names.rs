//! Collects the names that a record may show unredacted: those that are or were in a catalog of this server.
//!
//! The log is read after its statements have run, so a name that was dropped meanwhile must be known from before.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use reeve_database::redact::{Names, SHARED_NAMES, catalog_names};
use reeve_database::sql::command::Kind;
use reeve_database::sql::{self, Statement};
use reeve_database::{Error, Server};
use tracing::debug;

use super::line::{Event, Line};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum interval between catalog reads for applications' statements. Their aliases are never in the catalog, so
/// each statement would otherwise cause a read.
const READ_EVERY: Duration = Duration::from_secs(60);
/// After one of these keywords, a statement's success no longer proves that its words name real objects.
const ENDS_PROOF: [&str; 6] = ["exists", "select", "with", "values", "options", "do"];

/// Learns the names in DDL that succeeded, because the catalog may not show those names when it is read.
///
/// DDL has succeeded if its session continued without an error. It has also succeeded if pgaudit logged it, because
/// pgaudit logs only after execution.
pub(super) fn learn_from<'a>(names: &Names, lines: impl Iterator<Item = &'a Line>) {
    let mut last: HashMap<&str, Unproven<'_>> = HashMap::new();
    for line in lines {
        let session = line.session_id.as_str();
        let succeeded = match line.event() {
            _ if line.is_error() => {
                last.remove(session);
                None
            }
            Event::Statement(text) => {
                let statements = sql::statements(text, true, &|_| false);
                let next = Unproven {
                    single: (statements.len() == 1).then_some(text),
                    words: statements.into_iter().flat_map(proven_words).collect(),
                    has_ended: false,
                };
                last.insert(session, next)
            }
            Event::Pgaudit(entry) if !entry.is_access => {
                let bare = |text: &str| text.trim().trim_end_matches(';').to_owned();
                if let Some(one) = last.get_mut(session) {
                    one.has_ended |= one.single.map(bare) == Some(bare(&entry.text));
                }
                None
            }
            _ if line.ends_session() => last.remove(session),
            _ => None,
        };
        names.add(succeeded.into_iter().flat_map(|one| one.words));
    }
    let ended = last.into_values().filter(|one| one.has_ended);
    names.add(ended.flat_map(|one| one.words));
}

/// A session's last query, which is not known to have succeeded yet.
struct Unproven<'a> {
    /// Its text, if that is one statement.
    single: Option<&'a str>,
    words: Vec<String>,
    has_ended: bool,
}

fn proven_words(statement: Statement) -> impl Iterator<Item = String> {
    let is_ddl = statement.command.kind != Kind::Statement && !statement.is_ambiguous;
    let words = statement.words.into_iter();
    words.take_while(move |word| is_ddl && !ENDS_PROOF.contains(&word.as_str()))
}

/// Reads a database's names, or none if PostgreSQL does not answer. Blocks.
pub(super) fn read_catalog(server: &Server, database: &str) -> Vec<String> {
    let (server, name) = (server.clone(), database.to_owned());
    let read = async move {
        let mut session = server.control(&name).await?;
        let mut names = catalog_names(&mut session).await?;
        names.extend(sqlx::query_scalar::<_, String>(SHARED_NAMES).fetch_all(&mut session).await?);
        let _ = sqlx::Connection::close(session).await;
        Ok::<_, Error>(names)
    };
    let runtime = tokio::runtime::Handle::current();
    // Run the timeout in a task, which is simply cancelled when the agent stops. If this thread polled the timer
    // itself, it would panic once the runtime has shut down.
    let task = runtime.spawn(tokio::time::timeout(READ_TIMEOUT, read));
    match tokio::task::block_in_place(|| runtime.block_on(task)) {
        Ok(Ok(Ok(names))) => names,
        _ => {
            debug!(database, "the catalog was not read, so audit records may lack names");
            Vec::new()
        }
    }
}

/// Redacts the texts of one round of reading the log.
pub(super) struct Redactor<'a> {
    names: &'a Names,
    read_catalog: &'a dyn Fn(&str) -> Vec<String>,
    /// The databases whose catalog was read in this round, and so after all of the round's lines were written.
    fresh: HashSet<String>,
}

impl<'a> Redactor<'a> {
    pub(super) fn new(names: &'a Names, read_catalog: &'a dyn Fn(&str) -> Vec<String>) -> Redactor<'a> {
        Redactor { names, read_catalog, fresh: HashSet::new() }
    }

    /// For the agent's scripts, migration files and dumps. Their identifiers are not tenants' data, so they are kept.
    pub(super) fn trusted_statements(&self, text: &str) -> Vec<Statement> {
        let statements = sql::statements(text, true, &|_| true);
        let changes = statements.iter().filter(|one| one.command.kind != Kind::Statement);
        self.names.add(changes.flat_map(|one| &one.words));
        statements
    }

    /// Splits and redacts a text. `is_frequent`: unknown names are expected,
    /// so the catalog is reread only occasionally.
    pub(super) fn statements(
        &mut self,
        database: &str,
        text: &str,
        is_valid: bool,
        is_frequent: bool,
    ) -> Vec<Statement> {
        let names = self.names;
        let split =
            || names.with(|known| sql::statements(text, is_valid, &|token| known.allows_token(token)));
        let statements = split();
        match statements.iter().any(|one| one.has_unknown_name) && self.refresh(database, is_frequent) {
            true => split(),
            false => statements,
        }
    }

    pub(super) fn message(&mut self, line: &Line) -> String {
        self.refresh(&line.dbname, true);
        self.names.with(|known| known.message(&line.state_code, &line.message))
    }

    /// Reads the database's catalog again if that is due, and returns whether it did.
    pub(super) fn refresh(&mut self, database: &str, is_frequent: bool) -> bool {
        let was_read = self.names.was_read_within(database, READ_EVERY);
        if database.is_empty() || (is_frequent && was_read) || !self.fresh.insert(database.to_owned()) {
            return false;
        }
        self.names.add((self.read_catalog)(database));
        self.names.note_read(database, READ_EVERY);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc;

    use reeve_database::server::capabilities::Capabilities;
    use reeve_database::server::connector::{Connector, Programs, Transport};

    use super::*;

    #[test]
    fn a_read_of_the_catalog_ends_without_a_panic_when_the_agent_stops() {
        let folder = tempfile::tempdir().unwrap();
        let silent = UnixListener::bind(folder.path().join(".s.PGSQL.5432")).unwrap();
        let connector = Connector {
            transport: Transport::Socket(folder.path().to_owned()),
            port: 5432,
            account: "admin".to_owned(),
            major: 18,
            programs: Programs { bin_dir: Default::default(), run_as: None },
        };
        // The panic needs a moment at which the runtime has stopped its timers but not its
        // sockets. Most rounds miss it.
        for _ in 0..500 {
            let (connector, (send, read)) = (connector.clone(), mpsc::channel());
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.spawn_blocking(move || {
                let server = Server::new(connector, Capabilities::of_superuser(18));
                send.send(read_catalog(&server, "postgres"))
            });
            let _session = silent.accept().unwrap();
            drop(runtime);
            assert_eq!(read.recv(), Ok(Vec::new()));
        }
    }
}
