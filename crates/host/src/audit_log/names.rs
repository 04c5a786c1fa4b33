//! Collects the identifiers that an audit record may show unredacted: the names of objects that exist, or once
//! existed, in this server's catalogs.
//!
//! The agent reads the log after the statements have run. By then an object may have been dropped, so the agent
//! remembers the names that it saw earlier.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use reeve_database::redact::{Names, SHARED_NAMES, catalog_names};
use reeve_database::sql::command::Kind;
use reeve_database::sql::{self, Statement};
use reeve_database::{Error, Server};
use tracing::debug;

use super::line::{Event, Line};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum interval between catalog reads that an application's statements trigger. The agent rereads the catalog
/// when a statement contains an unknown name. Aliases are always unknown, so without this limit every query with an
/// alias would trigger a read.
const READ_EVERY: Duration = Duration::from_secs(60);
/// If a DDL statement succeeds, the names in it belong to real objects. That is not true of names after one of these
/// keywords. For example, `DROP TABLE IF EXISTS x` succeeds even if there is no `x`.
const ENDS_PROOF: [&str; 6] = ["exists", "select", "with", "values", "options", "do"];

/// Learns the names in successful DDL statements. The objects may be missing from the catalog by the time the agent
/// reads it.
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
    /// The query's text, if the query is a single statement.
    single: Option<&'a str>,
    words: Vec<String>,
    has_ended: bool,
}

fn proven_words(statement: Statement) -> impl Iterator<Item = String> {
    let is_ddl = statement.command.kind != Kind::Statement && !statement.is_ambiguous;
    let words = statement.words.into_iter();
    words.take_while(move |word| is_ddl && !ENDS_PROOF.contains(&word.as_str()))
}

/// Reads the names in a database's catalog. Returns an empty list if PostgreSQL does not answer. Blocks the thread.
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

/// Redacts SQL texts and error messages. Each round of reading the log uses a new `Redactor`.
pub(super) struct Redactor<'a> {
    names: &'a Names,
    read_catalog: &'a dyn Fn(&str) -> Vec<String>,
    /// The databases whose catalog was read in this round. PostgreSQL wrote all of the round's log lines before the
    /// catalog was read, so reading the catalog again would not help.
    fresh: HashSet<String>,
}

impl<'a> Redactor<'a> {
    pub(super) fn new(names: &'a Names, read_catalog: &'a dyn Fn(&str) -> Vec<String>) -> Redactor<'a> {
        Redactor { names, read_catalog, fresh: HashSet::new() }
    }

    /// Splits a trusted text into statements. A trusted text is a script of the agent, a migration file or a dump. Its
    /// identifiers are not tenant data, so they are not redacted.
    pub(super) fn trusted_statements(&self, text: &str) -> Vec<Statement> {
        let statements = sql::statements(text, true, &|_| true);
        let changes = statements.iter().filter(|one| one.command.kind != Kind::Statement);
        self.names.add(changes.flat_map(|one| &one.words));
        statements
    }

    /// Splits a text into statements, and redacts them. If the text has an unknown name, this reads the catalog again.
    /// Set `is_frequent` if unknown names are common. The catalog is then read at most once per `READ_EVERY`.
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
        // The panic can happen only in the short time when the runtime has stopped its timers but not yet its
        // sockets. Most iterations miss that window, so the test repeats many times.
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
