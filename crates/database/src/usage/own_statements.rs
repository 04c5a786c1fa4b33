//! Recognizes the statements that Reeve runs under a tenant's login: those of the agent's probes, and those of the
//! client libraries.
//!
//! They are recognized by their text, as `pg_stat_statements` has it. A comment could not mark them: PostgreSQL keeps
//! one text for all statements with the same meaning, and released clients send no such comment.

/// The complete texts. A server that tracks utility statements also lists those that are not queries.
const TEXTS: [&str; 18] = [
    // The agent's login probe, and its check of a new password.
    "SELECT $1",
    "SELECT session_user::text, current_database()::text",
    // The Rust client's check of a new connection, its reset of a used connection, and its commit.
    "SELECT pg_catalog.pg_is_in_recovery()",
    "BEGIN",
    "ROLLBACK",
    "RESET SESSION AUTHORIZATION",
    "RESET ROLE",
    "RESET ALL",
    "CLOSE ALL",
    "UNLISTEN *",
    "SELECT pg_advisory_unlock_all()",
    "DISCARD TEMP",
    "DISCARD SEQUENCES",
    "SELECT quote_ident(name) AS prepared FROM pg_prepared_statements WHERE from_sql",
    "SET LOCAL client_min_messages = warning",
    // The Node and Python clients' settings, and their label for the application's user.
    "RESET TimeZone",
    "SELECT pg_catalog.set_config($2, $1, $3)",
    "RESET application_name",
];
/// The beginnings of the statements that are long, or whose values vary.
const BEGINNINGS: [&str; 6] = [
    // The clients' time zone and date style.
    "SELECT pg_catalog.unnest(setconfig) FROM pg_catalog.pg_db_role_setting WHERE",
    "SET DateStyle = ",
    "SET TimeZone = ",
    // The agent's login probe and isolation probes.
    "SELECT max(number) FROM (SELECT number::int, row_number() OVER (ORDER BY number::int) AS place FROM _reeve.",
    "SELECT current_database()::text, (SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()),",
    "SELECT oid::pg_catalog.regprocedure::text FROM pg_catalog.pg_proc WHERE proname IN (",
];

/// The most statements of one database that can be Reeve's own.
pub(super) const COUNT: usize = TEXTS.len() + BEGINNINGS.len();

pub(super) fn contains(text: &str) -> bool {
    // PostgreSQL 18 replaces the value in a SET statement by a parameter.
    let is_same_setting = |own: &&str| {
        let setting = text.strip_suffix("$1").filter(|setting| setting.ends_with(" = "));
        setting.is_some_and(|setting| own.starts_with(setting))
    };
    TEXTS.contains(&text)
        || TEXTS.iter().any(is_same_setting)
        || BEGINNINGS.iter().any(|beginning| text.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_applications_statement_that_resembles_one_of_reeves_is_kept() {
        for (text, is_own) in [
            ("SELECT $1", true),
            ("SET DateStyle = $1", true),
            ("SELECT $1 FROM patient", false),
            ("SET search_path = $1", false),
            ("SELECT * FROM _reeve.schema_migrations", false),
            ("", false),
        ] {
            assert_eq!(contains(text), is_own, "{text}");
        }
    }
}
