//! Creates the publications of an uploaded dump.
//!
//! The dump's statements run without any extra privilege. Only a superuser can publish all tables or a schema, so those
//! clauses are taken out, and the agent adds them afterwards with statements of its own.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::tenant::profile::extras::Publication;
use reeve_schema::lexer::{Class, Lexer, Token};
use sqlx::PgConnection;

use super::session::Job;
use crate::backup::differences::Differences;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::publications;
use crate::server::Server;

/// The dump's publications by name. Each has only what needs a superuser.
#[derive(Debug, Default)]
pub(super) struct Published(BTreeMap<String, Publication>);

/// Runs the dump's statements in the loader's session.
pub(super) async fn load(
    server: &Server,
    session: &mut PgConnection,
    jobs: Vec<Job>,
    differences: &mut Differences,
) -> Result<Published, Error> {
    let (mut published, mut statements) = (Published::default(), Vec::new());
    for job in &jobs {
        let Ok(split) = reeve_schema::split("the dump", &job.sql) else {
            differences.add(&job.object, "could not be created: its SQL is incomplete");
            continue;
        };
        for (name, sql) in split.iter().filter_map(|statement| published.read(&statement.sql)) {
            statements.push((name, Job { sql, ..job.clone() }));
        }
    }
    let mut left_out = BTreeSet::new();
    for (name, publication) in &published.0 {
        if !publications::can_create(server, publication) {
            let why = "could not be created: only a superuser can publish all tables or a schema";
            differences.add(&format!("publication {name}"), why);
            left_out.insert(name.clone());
        }
    }
    published.0.retain(|name, _| !left_out.contains(name));
    for (name, job) in statements {
        if published.0.contains_key(&name)
            && let Some(rejection) = job.attempt(session).await?
        {
            differences.add(&job.object, format!("could not be created: {rejection}"));
        }
    }
    Ok(published)
}

impl Published {
    /// Notes one statement. Returns its publication, and the SQL that is left to run, if any.
    fn read(&mut self, sql: &str) -> Option<(String, String)> {
        let is_code = |token: &Token<'_>| !matches!(token.class, Class::Comment | Class::Unterminated);
        let tokens: Vec<Token<'_>> = Lexer::new(sql).filter(is_code).collect();
        let at = tokens.iter().take(3).position(|token| token.is("publication"))?;
        let (name, rest) = tokens.get(at + 1..)?.split_first()?;
        let name = name.value();
        if publications::is_reserved(&name) {
            return None;
        }
        let publication = self.0.entry(name.clone()).or_default();
        let is = |words: &[Token<'_>], expected: &[&str]| {
            words.iter().zip(expected).all(|(one, word)| one.is(word))
        };
        match rest {
            [first, _, last, ..] if is(rest, &["for", "all", "tables"]) => {
                publication.has_all_tables = true;
                Some((name, format!("{}{}", &sql[..first.start], &sql[last.end()..])))
            }
            [_, _, _, _, schema] | [_, _, _, _, schema, Token { text: ";", .. }]
                if is(rest, &["add", "tables", "in", "schema"]) =>
            {
                publication.schemas.insert(quoted(&schema.value()));
                None
            }
            _ => Some((name, sql.to_owned())),
        }
    }

    /// Lists the publications as the tenant's, and adds what needs a superuser. The loader must hold no locks.
    pub(super) async fn complete(
        &self,
        server: &Server,
        tenant: &TenantId,
        database: &str,
    ) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        publications::accept(server, tenant, &Vec::from_iter(self.0.keys().cloned())).await?;
        let mut session = server.control(database).await?;
        publications::quote_names(&mut session).await?;
        let present = publications::publishable(&mut session).await?;
        for mut publication in publications::list(server, &mut session, tenant).await? {
            if let Some(dumped) = self.0.get(&publication.name).filter(|dumped| dumped.needs_superuser()) {
                publication.has_all_tables = dumped.has_all_tables;
                publication.schemas = &dumped.schemas & &present.schemas;
                publications::create(&mut session, &publication).await?;
            }
            publications::cover_identities(&mut session, &publication.name).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_needs_a_superuser_is_taken_out_of_the_statements() {
        let mut published = Published::default();
        let table = "ALTER PUBLICATION feed ADD TABLE ONLY public.fee (id) WHERE ((id > 0))";
        for (sql, left) in [
            (
                "CREATE PUBLICATION \"All\" FOR ALL TABLES WITH (publish = 'insert')",
                Some("CREATE PUBLICATION \"All\"  WITH (publish = 'insert')"),
            ),
            ("ALTER PUBLICATION feed ADD TABLES IN SCHEMA \"Ward\";", None),
            (table, Some(table)),
            ("COMMENT ON PUBLICATION reeve_move_0123456789abcdef IS ''", None),
            ("SET search_path = public", None),
        ] {
            assert_eq!(published.read(sql).map(|(_, sql)| sql).as_deref(), left, "{sql}");
        }
        assert_eq!(Vec::from_iter(published.0.keys()), ["All", "feed"]);
        assert!(published.0["All"].has_all_tables);
        assert_eq!(Vec::from_iter(&published.0["feed"].schemas), ["\"Ward\""]);
    }
}
