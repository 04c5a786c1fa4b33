//! Recognises statements that a tenant's migration role may not run.
//!
//! This module refuses a statement only if the statement is certainly forbidden. If the module misses a forbidden
//! statement, PostgreSQL's privilege checks reject that statement when the file runs.

use super::keywords::KeywordMatcher;
use super::split::RawStatement;
use crate::Error;
use crate::error::abbreviate;
use crate::roles::{Role, RoleMap, flag, is_of_supabase};

const ROLES: &str = "remove it, or map each of its roles with --role NAME=application (or reader, owner or none); \
    Reeve creates each tenant's roles";
const SUPERUSER: &str = "remove it; migrations do not run as a superuser";

/// The object types that a migration may not `CREATE`, `ALTER` or `DROP`.
const OBJECTS: &[(&[&str], &str)] = &[
    (&["user", "mapping", "for"], SUPERUSER),
    (&["role"], ROLES),
    (&["user"], ROLES),
    (&["group"], ROLES),
    (&["database"], "remove it; Reeve creates each tenant's database, and --database-setting configures it"),
    (&["tablespace"], SUPERUSER),
    (&["system"], SUPERUSER),
    (&["event", "trigger"], SUPERUSER),
    (&["subscription"], "remove it, or dump again with pg_dump --no-subscriptions"),
    (&["server"], SUPERUSER),
    (&["foreign", "data", "wrapper"], SUPERUSER),
];

/// Where a statement names a role.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clause {
    Owner(&'static str),
    Grantee(&'static str),
    Policy,
    SessionAuthorization,
}

/// If the error is about an unmapped role, the role is added to `map`. A file's errors therefore name each role once.
pub(super) fn check(path: &str, statement: &RawStatement<'_>, map: &mut RoleMap) -> Result<(), Error> {
    let words = statement.words();
    let refuse = |what: &str, advice: &str| {
        let start = abbreviate(statement.sql, 400).split_whitespace().collect::<Vec<_>>().join(" ");
        Err(Error::at(path, statement.line, format!("\"{}\" {what}", abbreviate(&start, 70)), advice))
    };
    // Unlike `refuse`, this does not quote the statement, which may hold a password or a connection string.
    let refuse_command = |command: &str, advice: &str| {
        Err(Error::at(
            path,
            statement.line,
            format!("{} cannot run in a tenant's database", command.to_uppercase()),
            advice,
        ))
    };

    if let Some(object) = words.after_any(&["create", "alter", "drop"])
        && let Some((name, advice)) = OBJECTS.iter().find(|(name, _)| object.starts(name))
        && !is_harmless_drop(words)
    {
        return refuse_command(
            &format!("{} {}", words.0[0].text, name.join(" ").trim_end_matches(" for")),
            advice,
        );
    }
    if let Some((name, rest)) = publication(words) {
        let new_name = rest.after(&["rename", "to"]).and_then(KeywordMatcher::value).map(|(name, _)| name);
        if is_reserved_publication(&name) || new_name.is_some_and(|name| is_reserved_publication(&name)) {
            return refuse(
                "names a publication of Reeve's streams or moves",
                "choose another name; in a dump, remove the statements that name it",
            );
        }
        if rest.has(&["all", "tables"]) || rest.has(&["tables", "in", "schema"]) {
            return refuse(
                "needs a superuser",
                "list the tables with FOR TABLE, or remove it from the folder that you push; an adopted database \
                 keeps its publications, and may have run another text of the file",
            );
        }
    }
    let schema = words.after(&["create", "schema"]).and_then(KeywordMatcher::value);
    if schema.is_some_and(|(name, _)| name == "_reeve") {
        return refuse(
            "names the schema that Reeve creates in each tenant's database",
            "dump again with pg_dump --exclude-schema=_reeve",
        );
    }
    if let Some(copy) = words.after(&["copy"]).filter(|_| !is_copy_in(words)) {
        if copy.has(&["to"]) {
            return refuse_command("copy to", "remove it; a migration has no output");
        }
        if copy.has(&["from"]) {
            return refuse_command(
                "copy from a file or program",
                "use COPY ... FROM stdin with the rows in this file",
            );
        }
    }
    if words.after(&["prepare", "transaction"]).is_some_and(|rest| rest.0.len() == 1)
        || words.after_any(&["commit", "rollback"]).is_some_and(|rest| rest.starts(&["prepared"]))
    {
        return refuse("uses two-phase commit, which a migration cannot use", "use COMMIT");
    }
    if words.after_any(&["grant", "revoke"]).is_some() && !words.has(&["on"]) {
        return refuse("changes the members of a role", ROLES);
    }
    if let Some((clause, role)) = foreign_role(words, map) {
        map.add(&role, Role::Owner);
        let (clause, advice) = describe(clause, &abbreviate(&role, 40));
        let what = format!("{clause} names the role {}, which a tenant does not have", abbreviate(&role, 63));
        return Err(Error::at(path, statement.line, what, advice));
    }
    if lets_everyone_create(words) {
        return refuse(
            "would let every role create objects in the schema",
            "remove it or grant only USAGE, or dump again with pg_dump --no-privileges",
        );
    }
    Ok(())
}

/// Whether the name is like that of a publication of Reeve's change streams and moves.
fn is_reserved_publication(name: &str) -> bool {
    ["reeve_cdc_", "reeve_move_"].iter().any(|prefix| name.starts_with(prefix))
}

/// The name in `CREATE`, `ALTER` or `DROP PUBLICATION`, and the words after it.
fn publication(words: KeywordMatcher<'_>) -> Option<(String, KeywordMatcher<'_>)> {
    words.after_any(&["create", "alter", "drop"])?.after(&["publication"])?.value()
}

/// The clause's name, and the advice for an unmapped role in that clause.
fn describe(clause: Clause, role: &str) -> (&'static str, String) {
    let as_owner = format!("map it with {}", flag(role, "owner"));
    let as_any = format!("map it with {} (or reader, owner or none)", flag(role, "application"));
    match clause {
        Clause::Owner(name) => (name, format!("{as_owner}, or give pg_dump --no-owner --no-privileges")),
        Clause::Grantee(name) => (name, format!("{as_any}, or give pg_dump --no-privileges")),
        Clause::Policy => ("the policy", as_any),
        Clause::SessionAuthorization => (
            "SET SESSION AUTHORIZATION",
            format!(
                "in a dump, {as_owner} or leave out --use-set-session-authorization; elsewhere use SET ROLE"
            ),
        ),
    }
}

/// Whether the statement only changes the privileges of a Supabase platform role, or makes such a role an owner.
pub(super) fn is_for_supabase_role(words: KeywordMatcher<'_>) -> bool {
    let is_privilege = words.after_any(&["grant", "revoke"]).is_some() && words.has(&["on"]);
    let is_default = words.starts(&["alter", "default", "privileges"]);
    // A comma means that ALTER TABLE has further actions, which must not be skipped.
    let is_owner = words.starts(&["alter"]) && words.has(&["owner", "to"]) && !words.has(&[","]);
    (is_privilege || is_default || is_owner)
        && foreign_role(words, &RoleMap::default()).is_some_and(|(_, role)| is_of_supabase(&role))
}

/// PostgreSQL reads `FROM stdout` as `FROM stdin`.
pub(super) fn is_copy_in(words: KeywordMatcher<'_>) -> bool {
    words.after(&["copy"]).and_then(|rest| rest.find(&["from"])?.after_any(&["stdin", "stdout"])).is_some()
}

/// Whether this is a `DROP ... IF EXISTS` for a type of object that migrations cannot create. Such a statement is
/// harmless, because no migration can have created the object.
fn is_harmless_drop(words: KeywordMatcher<'_>) -> bool {
    words.after(&["drop"]).is_some_and(|rest| {
        rest.has(&["if", "exists"])
            && rest.after_any(&["event", "subscription", "server", "foreign"]).is_some()
    })
}

/// Finds a role in the statement that is not one of the tenant's own roles. Returns the clause and the role's name.
fn foreign_role(words: KeywordMatcher<'_>, map: &RoleMap) -> Option<(Clause, String)> {
    let own = |clause: Clause, list: Option<KeywordMatcher<'_>>| {
        Some((
            clause,
            roles(list?).find(|role| map.get(role).is_none() || clause == Clause::SessionAuthorization)?,
        ))
    };
    let grantee = |clause: Clause, list: Option<KeywordMatcher<'_>>| {
        Some((
            clause,
            roles(list?)
                .find(|role| role != "public" && !role.starts_with("pg_") && map.get(role).is_none())?,
        ))
    };
    let defaults = words.after(&["alter", "default", "privileges"]);
    if defaults.is_some() || words.after_any(&["grant", "revoke"]).is_some() {
        let target = defaults.and_then(|rest| rest.find(&["for"])?.after_any(&["role", "user"]));
        return own(Clause::Owner("ALTER DEFAULT PRIVILEGES FOR ROLE"), target)
            .or_else(|| grantee(Clause::Grantee("GRANT"), words.find(&["to"])))
            .or_else(|| grantee(Clause::Grantee("REVOKE"), words.find(&["from"])));
    }
    if let Some(rest) = words.after(&["create", "schema"]) {
        return own(Clause::Owner("AUTHORIZATION"), rest.find(&["authorization"]));
    }
    if let Some(rest) = words.after_any(&["create", "alter"]) {
        // RENAME is always the only action of its statement, and its TO is followed by a new name, not by a role.
        if rest.has(&["rename"]) {
            return None;
        }
        if rest.starts(&["policy"]) {
            return grantee(Clause::Policy, rest.find(&["to"]));
        }
        return own(
            Clause::Owner("OWNER TO"),
            rest.find(&["owner", "to"]).filter(|_| words.starts(&["alter"])),
        );
    }
    own(Clause::Owner("SET ROLE"), words.setting("role"))
        .or_else(|| own(Clause::SessionAuthorization, words.setting("session_authorization")))
        .or_else(|| {
            own(Clause::SessionAuthorization, words.after(&["set"])?.find(&["session", "authorization"]))
        })
        .filter(|(_, role)| role != "none" && role != "default")
}

/// The names in a list of roles, except keywords such as `CURRENT_USER`.
fn roles(list: KeywordMatcher<'_>) -> impl Iterator<Item = String> {
    let mut rest = Some(list);
    std::iter::from_fn(move || {
        loop {
            let item = rest?.skip(&["group"]);
            let (name, after) = item.value()?;
            rest = after.after(&[","]);
            if item.after_any(&["current_user", "current_role", "session_user"]).is_none() {
                return Some(name);
            }
        }
    })
}

fn lets_everyone_create(words: KeywordMatcher<'_>) -> bool {
    let grant = match words.after(&["alter", "default", "privileges"]) {
        Some(rest) if !rest.has(&["revoke"]) => rest.find(&["grant"]),
        _ => words.after(&["grant"]),
    };
    grant.is_some_and(|grant| {
        // In `GRANT ... ON schema TO ...`, the word `schema` is a table's name, not the keyword.
        let on_schema =
            grant.find(&["on", "schema"]).is_some_and(|names| names.after_any(&["to", ".", ","]).is_none());
        let on_new_schemas = words.starts(&["alter"]) && grant.has(&["on", "schemas"]);
        (on_schema || on_new_schemas)
            && (grant.starts(&["all"]) || grant.has(&["create"]))
            && grant.find(&["to"]).is_some_and(|list| roles(list).any(|role| role == "public"))
    })
}
