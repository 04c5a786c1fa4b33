//! Changes the owners and grants of a database that is in use, without keeping its queries waiting.
//!
//! A new owner needs an exclusive lock, and queries queue behind a statement that waits for one. So each object has a
//! transaction of its own, which gives up at once, and is repeated later.

use std::time::Duration;

use reeve_proto::backoff::Backoff;
use sqlx::PgConnection;

use super::REFUSED;
use super::objects::{self, Access, Kind, Object};
use crate::error::Error;
use crate::identifiers::ours;
use crate::progress::Progress;
use crate::server::{Server, Statement};

/// The longest that a query of the application waits behind one attempt.
const LOCK_TIMEOUT: &str = "200ms";
/// Longer than PostgreSQL's default `deadlock_timeout`, after which autovacuum gives way.
const VACUUM_LOCK_TIMEOUT: &str = "1500ms";
const PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(4)];
/// A lock timeout, a deadlock, and "tuple concurrently updated".
const BUSY: [&str; 3] = ["55P03", "40P01", "XX000"];
/// The object was dropped after it was listed.
pub(super) const GONE: [&str; 5] = ["42703", "42P01", "42883", "42704", "3F000"];
/// How often the objects are listed and changed, if none is busy, before the changes count as having no effect.
const ROUNDS_MAX: usize = 5;

/// An admin session in a database that is being adopted or released.
pub(super) struct Editor<'a> {
    pub server: &'a Server,
    pub session: PgConnection,
    progress: &'a Progress,
    backoff: Backoff,
}

impl<'a> Editor<'a> {
    pub async fn open(
        server: &'a Server,
        database: &str,
        progress: &'a Progress,
    ) -> Result<Editor<'a>, Error> {
        let mut session = server.control_of_any_owner(database).await?;
        // The record is saved afterwards, and its commit flushes these too.
        sqlx::raw_sql("SET synchronous_commit = off").execute(&mut session).await?;
        Ok(Editor { server, session, progress, backoff: Backoff::between(PAUSES[0], PAUSES[1]) })
    }

    pub async fn objects(&mut self) -> Result<Vec<Object>, Error> {
        objects::read(self.server, &mut self.session).await
    }

    /// Gives each object what `wanted` returns for it, in one transaction for each object. Returns only when a fresh
    /// list of the objects shows that nothing is left to change.
    pub async fn change_each(
        &mut self,
        wanted: impl Fn(&Object) -> Option<Access> + Sync,
    ) -> Result<(), Error> {
        let mut rounds = 0;
        loop {
            let objects = self.objects().await?;
            let (mut first, mut busy, mut changes_tables) = (None, None, false);
            for object in &objects {
                let Some(mut access) = wanted(object) else { continue };
                if object.follows_table && object.access.owner != access.owner {
                    // The sequence gets its owner from its table. The tables come first in the list.
                    match (busy, changes_tables) {
                        (Some(_), _) => continue,
                        (None, true) => {}
                        (None, false) => access = Access::new(&object.access.owner, access.grants),
                    }
                }
                let statements = object.statements(&access);
                if statements.is_empty() {
                    continue;
                }
                changes_tables |= object.kind == Kind::Table;
                first.get_or_insert(object);
                let lock = (object.keyword == "TABLE" && object.access.owner != access.owner)
                    .then_some(&*object.name);
                match self.try_once(lock, &statements).await {
                    Ok(true) => {}
                    Ok(false) => busy = busy.or(Some(object)),
                    Err(error) if GONE.contains(&error.code()) && rounds + 1 < ROUNDS_MAX => {}
                    Err(error) => return Err(error.of(object.label())),
                }
            }
            match (first, busy) {
                (None, _) => return Ok(()),
                (_, Some(object)) => self.wait_for(&object.label()).await,
                (Some(object), None) if rounds == ROUNDS_MAX => return Err(without_effect(object)),
                (Some(_), None) => rounds += 1,
            }
        }
    }

    /// Changes the database and its schemas in one transaction. The schema `public` belongs to whoever owns the
    /// database, so a change of only one of them could lock the old logins out.
    pub async fn change_database(
        &mut self,
        wanted: impl Fn(&Object) -> Option<Access> + Sync,
    ) -> Result<(), Error> {
        for round in 0.. {
            let objects = self.objects().await?;
            let changed = objects
                .iter()
                .filter(|one| matches!(one.kind, Kind::Database | Kind::Schema | Kind::BuiltIn));
            let changed = changed.filter_map(|one| Some((one, one.statements(&wanted(one)?))));
            let changed: Vec<_> = changed.filter(|(_, statements)| !statements.is_empty()).collect();
            match changed.first() {
                None => break,
                Some((object, _)) if round == ROUNDS_MAX => return Err(without_effect(object)),
                Some(_) => {}
            }
            let statements: Vec<Statement> =
                changed.into_iter().flat_map(|(_, statements)| statements).collect();
            self.run("the database's privileges", &statements).await?;
        }
        Ok(())
    }

    /// Runs the statements in one transaction, and repeats that until it gets its locks.
    pub async fn run(&mut self, what: &str, statements: &[Statement]) -> Result<(), Error> {
        while !statements.is_empty()
            && !self.try_once(None, statements).await.map_err(|error| error.of(what))?
        {
            self.wait_for(what).await;
        }
        Ok(())
    }

    pub async fn wait_for(&mut self, what: &str) {
        self.progress.note(&format!("waiting until no transaction holds {what}"));
        self.progress.keep_alive();
        tokio::time::sleep(self.backoff.next_pause()).await;
    }

    /// Returns false if the statements did not get their locks.
    async fn try_once(&mut self, table: Option<&str>, statements: &[Statement]) -> Result<bool, Error> {
        // Waiting for this first lock holds up no query.
        let lock = table.map(|table| {
            format!("SET LOCAL lock_timeout = '{VACUUM_LOCK_TIMEOUT}'; LOCK ONLY {table} IN SHARE UPDATE EXCLUSIVE MODE; ")
        });
        let script = format!(
            "{}SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'; {}",
            lock.unwrap_or_default(),
            statements.join(";\n")
        );
        let result = sqlx::raw_sql(ours(script)).execute(&mut self.session).await;
        self.progress.keep_alive();
        // These statements read no row, so PostgreSQL's own message is safe to show.
        match result.map_err(|error| Error::of_script(error, "")) {
            Ok(_) => Ok(true),
            Err(error) if is_busy(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

pub(super) fn is_busy(error: &Error) -> bool {
    BUSY.contains(&error.code())
}

fn without_effect(object: &Object) -> Error {
    let why = format!(
        "changing the owner and the grants of {} has no effect; the agent's account needs the privileges of {}",
        object.label(),
        object.access.owner
    );
    Error::permanent(REFUSED, why)
}
