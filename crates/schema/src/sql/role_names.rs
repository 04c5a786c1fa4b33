//! Replaces the role names in a statement with the tenant's own roles, including inside a `DO` block.
//!
//! A function's body is not rewritten, because the body is stored in the database. If it were rewritten, a copy of the
//! tenant would keep the role names of the original tenant.

use std::ops::Range;

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use super::role_text;
use crate::roles::{Role, RoleMap, TENANT};

/// How many levels of nested string literals are searched for role names.
const DEPTH_MAX: usize = 4;
const VERBS: [&str; 7] = ["grant", "revoke", "create", "alter", "drop", "set", "comment"];
/// The object types that the application's role can own. A restore preserves ownership only for these types, and gives
/// all other objects to the tenant's owner role.
const OWNABLE: [&str; 6] = ["table", "sequence", "view", "function", "procedure", "aggregate"];
/// A `DO` block or `SELECT` that contains one of these substrings works with roles, so its string literals may be role
/// names.
pub(super) const LOOKS_UP_ROLES: [&str; 9] = [
    "pg_has_role",
    "pg_roles",
    "pg_user",
    "pg_authid",
    "regrole",
    "_privilege(",
    "'grant ",
    "'revoke ",
    "'create policy ",
];

/// A statement after the mapping.
#[derive(Debug, Default)]
pub struct Mapped {
    /// The rewritten statement, with the same line numbers as the original. Empty if the statement is skipped.
    pub sql: String,
    /// The role names in the statement that are missing from the map.
    pub unknown: Vec<String>,
    /// The roles that the statement grants privileges to.
    pub grantees: Vec<Role>,
    pub notes: Vec<RoleNote>,
}

/// A reason why a statement's effect differs from what is written.
///
/// "Automatic grants" are the privileges that Reeve gives the application's role on every new object by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleNote {
    /// The statement is skipped, because it creates or changes a role, or grants membership or database privileges.
    Skipped,
    /// The statement lets the application's role or the read-only role create objects.
    GrantsCreate,
    /// The statement gives the application only some privileges on a table, but automatic grants add the remaining
    /// privileges.
    PartialGrant,
    /// The statement revokes the application's default privileges in one schema. This has no effect, because automatic
    /// grants cover all schemas.
    RevokesDefaultInSchema,
    /// The statement revokes a column privilege from the application. This has no effect, because the automatic grant
    /// covers the entire table.
    RevokesColumn,
    /// The statement mentions this mapped role name in text that is not rewritten, such as a function's body.
    NameInText(String),
    /// A policy uses the name of the session's role, or a routine or view compares it. A tenant's logins have names of
    /// their own, which alternate when the password is rotated.
    UsesLoginName,
    /// A dump's `CREATE DATABASE` is skipped, together with the locale that it states.
    CreatesDatabase,
    /// A dump's `ALTER DATABASE ... SET` is skipped.
    SetsDatabase,
    /// The statement makes the named role the owner of a view or function. Reeve gives the object to the tenant's
    /// owner role instead, so the object runs with more privileges than intended.
    WiderOwner(String),
    /// A `DO` block names this role, which is not mapped.
    Unmapped(String),
}

pub fn map_roles(sql: &str, roles: &RoleMap) -> Mapped {
    let mut mapper = Mapper { roles, found: Mapped::default(), gives_ownership: false };
    let mut sql = mapper.text(sql, 0);
    mapper.found.notes.extend(role_text::notes(&sql, roles));
    if mapper.gives_ownership {
        // PostgreSQL requires a new owner to have CREATE on the schema, so grant it for this statement only.
        sql = format!("{}; {sql}\n; {}", on_schemas("GRANT", "TO"), on_schemas("REVOKE", "FROM"));
    }
    Mapped { sql, ..mapper.found }
}

fn on_schemas(verb: &str, direction: &str) -> String {
    format!(
        "DO $reeve$ BEGIN EXECUTE (SELECT '{verb} CREATE ON SCHEMA ' || pg_catalog.string_agg(oid::regnamespace::text, ', ') \
         || ' {direction} {TENANT}' FROM pg_catalog.pg_namespace WHERE nspowner = '{TENANT}_ddl'::regrole); END $reeve$"
    )
}

type Edits = Vec<(Range<usize>, String)>;

struct Mapper<'a> {
    roles: &'a RoleMap,
    found: Mapped,
    gives_ownership: bool,
}

impl Mapper<'_> {
    /// At depth 0, `text` is plain SQL. At depth 1, it is the body of a `DO` block. At greater depths, it is a string
    /// that the block executes.
    fn text(&mut self, text: &str, depth: usize) -> String {
        let tokens: Vec<Token<'_>> = Lexer::new(text).filter(|token| token.class != Class::Comment).collect();
        let is_query = depth == 0 && tokens.first().is_some_and(|first| first.is("select"));
        let looks_up_roles = (depth == 1 || is_query) && {
            let lower = text.to_ascii_lowercase();
            LOOKS_UP_ROLES.iter().any(|sign| lower.contains(sign))
        };
        let mut edits = Edits::new();
        for part in tokens.split(|token| token.is(";")) {
            let opens = |at: &usize| {
                *at == 0 || (depth == 1 && is_any(&part[at - 1], &["begin", "then", "else", "loop"]))
            };
            let has_verb = |at: &usize| {
                is_any(&part[*at], &VERBS) || is_any(&part[*at], &["insert", "update", "delete"])
            };
            let (before, statement) =
                part.split_at((0..part.len()).filter(opens).find(has_verb).unwrap_or(part.len()));
            if depth < DEPTH_MAX {
                self.strings(before, depth, looks_up_roles, &mut edits);
            }
            if let (Some(first), Some(last)) = (statement.first(), statement.last())
                && !self.statement(KeywordMatcher(&outside_parentheses(statement)), &mut edits)
            {
                self.found.notes.push(RoleNote::Skipped);
                edits.push((first.start..last.end(), if depth == 1 { "NULL" } else { "" }.to_owned()));
            }
        }
        edits.sort_by_key(|(range, _)| range.start);
        let (mut mapped, mut from) = (String::new(), 0);
        for (range, new) in edits {
            if let Some(kept) = text.get(from..range.start) {
                mapped.extend([kept, &new]);
                from = range.end;
            }
        }
        mapped + &text[from..]
    }

    /// Maps roles in three kinds of string literal: the body of a `DO` block, SQL that the block executes, and a
    /// role's name.
    fn strings(&mut self, tokens: &[Token<'_>], depth: usize, looks_up_roles: bool, edits: &mut Edits) {
        let is_block = depth == 0 && tokens.first().is_some_and(|first| first.is("do"));
        let executes = depth > 0 && tokens.iter().any(|token| token.is("execute") || token.is(":"));
        for (at, token) in tokens.iter().enumerate().filter(|(_, token)| {
            token.text.starts_with(['\'', '$']) && matches!(token.class, Class::String | Class::DollarString)
        }) {
            let value = token.value();
            let compared =
                at.checked_sub(2).filter(|at| is_any(&tokens[at + 1], &["=", ">"])).map(|at| &tokens[at]);
            let is_other_column = compared.is_some_and(|column| {
                !is_any(column, &["rolname", "usename", "grantee", ":", "text", "name"])
            });
            let new = match self.roles.get(&value).filter(|_| looks_up_roles && !is_other_column) {
                Some(role) => role.sql(),
                None if is_block || executes => self.text(&value, depth + 1),
                None => continue,
            };
            if new == value {
                continue;
            }
            let tag = &token.text[..(token.text.len() - value.len()) / 2];
            edits.push((
                token.start..token.end(),
                match token.class {
                    Class::DollarString => format!("{tag}{new}{tag}"),
                    _ => format!("'{}'", new.replace('\'', "''")),
                },
            ));
        }
    }

    /// Returns false if the statement is to be skipped.
    fn statement(&mut self, words: KeywordMatcher<'_>, edits: &mut Edits) -> bool {
        let object = words.after_any(&["create", "alter", "drop"]).or(words.after(&["comment", "on"]));
        if let Some(names) = object.and_then(|rest| rest.after_any(&["role", "user", "group"])) {
            return !self.are_mapped(names.skip(&["if", "exists"]));
        }
        if words.after_any(&["grant", "revoke"]).is_some()
            || words.starts(&["alter", "default", "privileges"])
        {
            return self.privileges(words, edits);
        }
        if let Some(rest) = words.after(&["create", "schema"]) {
            // `CREATE SCHEMA AUTHORIZATION x` gives the schema the name `x`. Mapping the role would change that name
            // too, so write the schema's name explicitly.
            if let [keyword, owner, ..] = rest.skip(&["if", "not", "exists"]).0
                && keyword.is("authorization")
                && self.roles.get(&owner.value()).is_some()
            {
                edits.push((keyword.start..keyword.end(), format!("{} AUTHORIZATION", owner.text)));
            }
            self.replace(rest.find(&["authorization"]), |_| Role::Owner, edits);
        } else if let Some(rest) = object.filter(|rest| !rest.has(&["rename"])) {
            match rest.starts(&["policy"]) {
                true => drop(self.replace(rest.find(&["to"]), |role| role, edits)),
                false => self.owner(rest, edits),
            }
        } else {
            self.replace(words.setting("role"), |role| role, edits);
        }
        true
    }

    fn owner(&mut self, object: KeywordMatcher<'_>, edits: &mut Edits) {
        let Some(name) = object.find(&["owner", "to"]).and_then(|rest| rest.0.get(..1)) else {
            return;
        };
        let can_own = |role| role == Role::Application && object.after_any(&OWNABLE).is_some();
        let stated = self.replace(
            Some(KeywordMatcher(name)),
            |role| if can_own(role) { role } else { Role::Owner },
            edits,
        );
        self.gives_ownership |= stated.iter().any(|role| can_own(*role));
        if matches!(stated[..], [Role::Reader | Role::None]) && object.after_any(&OWNABLE[2..]).is_some() {
            self.found.notes.push(RoleNote::WiderOwner(name[0].value()));
        }
    }

    fn privileges(&mut self, words: KeywordMatcher<'_>, edits: &mut Edits) -> bool {
        let is_grant = !words.has(&["revoke"]);
        let Some(grantees) = words.find(&[if is_grant { "to" } else { "from" }]) else {
            return true;
        };
        let Some(target) = words.find(&["on"]) else {
            return !self.are_mapped(KeywordMatcher(&words.0[1..]));
        };
        if target.after(&["database"]).is_some_and(|name| name.after_any(&["to", "from", "."]).is_none()) {
            return !self.are_mapped(grantees);
        }
        let creators = words.find(&["for"]).and_then(|rest| rest.after_any(&["role", "user"]));
        self.replace(creators, |_| Role::Owner, edits);
        self.replace(grantees.find(&["granted", "by"]), |_| Role::Owner, edits);
        let roles = self.replace(Some(grantees), |role| role, edits);

        let has = |word: &str| words.0[..words.0.len() - target.0.len()].iter().any(|token| token.is(word));
        let is_application = roles.contains(&Role::Application);
        let on_schema = target.after_any(&["schema", "schemas"]).is_some();
        let on_sequence = target.skip(&["all"]).after_any(&["sequence", "sequences"]).is_some();
        let usual = ["select", "insert", "update", "delete"].into_iter().filter(|word| has(word)).count();
        self.found.notes.extend(match is_grant {
            true if on_schema
                && (has("all") || has("create"))
                && (is_application || roles.contains(&Role::Reader)) =>
            {
                Some(RoleNote::GrantsCreate)
            }
            true if is_application && !on_sequence && ((1..4).contains(&usual) || has("(")) => {
                Some(RoleNote::PartialGrant)
            }
            false if is_application && words.starts(&["alter"]) && has("schema") => {
                Some(RoleNote::RevokesDefaultInSchema)
            }
            false if is_application && has("(") => Some(RoleNote::RevokesColumn),
            _ => None,
        });
        self.found.grantees.extend(roles.into_iter().filter(|_| is_grant && !on_schema));
        true
    }

    fn are_mapped(&self, list: KeywordMatcher<'_>) -> bool {
        let names = names(list);
        !names.is_empty() && names.iter().all(|name| self.roles.get(&name.value()).is_some())
    }

    /// Replaces each mapped name in the list with `choose(role)`, where `role` is what the name maps to. Returns the
    /// mapped roles, before `choose` is applied.
    fn replace(
        &mut self,
        list: Option<KeywordMatcher<'_>>,
        choose: impl Fn(Role) -> Role,
        edits: &mut Edits,
    ) -> Vec<Role> {
        let mut roles = Vec::new();
        for token in list.map(names).unwrap_or_default() {
            let name = token.value();
            match self.roles.get(&name) {
                _ if is_any(&token, &["current_user", "current_role", "session_user", "default"]) => {}
                Some(role) => {
                    edits.push((token.start..token.end(), choose(role).sql()));
                    roles.push(role);
                }
                None if ["public", "none"].contains(&name.as_str()) || name.starts_with("pg_") => {}
                None => self.found.unknown.push(name),
            }
        }
        roles
    }
}

/// The comma-separated names at the start of `list`.
fn names(list: KeywordMatcher<'_>) -> Vec<Token<'_>> {
    let (mut names, mut rest) = (Vec::new(), Some(list));
    while let Some([name, after @ ..]) = rest.map(|rest| rest.skip(&["group"]).0)
        && matches!(name.class, Class::Word | Class::QuotedName | Class::String)
    {
        names.push(*name);
        rest = KeywordMatcher(after).after(&[","]);
    }
    names
}

/// The tokens outside parentheses. Each parenthesised group is represented by its `(`.
fn outside_parentheses<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let mut depth = 0usize;
    let is_outside = |token: &&Token<'a>| {
        let was_outside = depth == 0;
        depth = (depth + usize::from(token.is("("))).saturating_sub(usize::from(token.is(")")));
        was_outside
    };
    tokens.iter().filter(is_outside).copied().collect()
}

pub(super) fn is_any(token: &Token<'_>, words: &[&str]) -> bool {
    words.iter().any(|word| token.is(word))
}
