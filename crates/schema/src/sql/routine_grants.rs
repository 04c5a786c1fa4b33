//! Makes `REVOKE … FROM PUBLIC` on routines also revoke the application's automatic grant.
//!
//! In PostgreSQL a role calls a routine through `PUBLIC`, unless it has a grant of its own. In a tenant's database the
//! automatic grant takes the place of `PUBLIC`. The catalogs cannot tell that grant from one that a file has made, so
//! this module reads the files.

use std::collections::BTreeSet;

use super::Script;
use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use crate::roles::TENANT;

const ONE: [&str; 4] = ["function", "procedure", "routine", "aggregate"];
const MANY: [&str; 3] = ["functions", "procedures", "routines"];
/// Enough tokens for `CREATE OR REPLACE FUNCTION schema.name`.
const LEADING_WORDS: usize = 7;

/// The routines that a channel's files have granted to the application so far. Routines are known by their names in
/// lower case, without schema and arguments.
#[derive(Default)]
pub struct RoutineGrants {
    created: BTreeSet<String>,
    /// Every word of the granting statements, because a grant may be inside a `DO` block.
    granted: BTreeSet<String>,
    /// Whether the files have made the grant a default privilege.
    by_default: bool,
}

impl RoutineGrants {
    /// Takes note of a script's routines and grants.
    pub fn read(&mut self, script: &Script) {
        for statement in &script.statements {
            self.read_statement(&statement.sql);
        }
    }

    /// Like [`RoutineGrants::read`], and extends each revocation from `PUBLIC` to the application.
    pub fn extend_revocations(&mut self, script: &mut Script) {
        for statement in &mut script.statements {
            self.read_statement(&statement.sql);
            if let Some(revocation) = self.for_application(&statement.sql) {
                statement.sql += &format!("\n; {revocation}");
            }
        }
    }

    fn read_statement(&mut self, sql: &str) {
        let leading: Vec<Token<'_>> = tokens(sql).take(LEADING_WORDS).collect();
        let words = KeywordMatcher(&leading);
        let routine = words.after(&["create"]).and_then(|rest| rest.skip(&["or", "replace"]).after_any(&ONE));
        if let Some(name) = routine.and_then(|rest| name_of(rest.0)) {
            if self.by_default {
                self.granted.insert(name.clone());
            }
            self.created.insert(name);
            return;
        }
        if words.starts(&["revoke"]) || !sql.contains(TENANT) {
            return;
        }
        let lower = sql.to_ascii_lowercase();
        let all: BTreeSet<&str> = lower.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        let has_any = |choices: &[&str]| choices.iter().any(|word| all.contains(*word));
        if !has_any(&[TENANT]) || !has_any(&["grant", "owner"]) {
            return;
        }
        if has_any(&MANY) {
            self.by_default |= has_any(&["default"]);
            self.granted.extend(self.created.iter().cloned());
        }
        if has_any(&ONE) {
            self.granted.extend(all.iter().map(|word| (*word).to_owned()));
        }
    }

    /// If `sql` revokes routines from `PUBLIC`, returns the statement that revokes their automatic grants.
    fn for_application(&self, sql: &str) -> Option<String> {
        let leading: Vec<Token<'_>> = tokens(sql).take(2).collect();
        let is_default = KeywordMatcher(&leading).starts(&["alter", "default"]);
        if !is_default && !KeywordMatcher(&leading).starts(&["revoke"]) {
            return None;
        }
        let all: Vec<Token<'_>> = tokens(sql).collect();
        let revoked = KeywordMatcher(&all).find(&["revoke"]).filter(|rest| !rest.starts(&["grant"]))?;
        let object = revoked.find(&["on"])?;
        let grantees = object.find(&["from"]).filter(|grantees| grantees.has(&["public"]))?;
        let object = KeywordMatcher(&object.0[..object.0.len() - grantees.0.len() - 1]);
        if is_default {
            // With IN SCHEMA the statement has no effect in PostgreSQL either.
            let applies = object.after_any(&MANY).is_some() && !KeywordMatcher(&all).has(&["in", "schema"]);
            return (applies && !self.by_default)
                .then(|| format!("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM {TENANT}"));
        }
        match object.after(&["all"]) {
            Some(rest) => self.for_schemas(rest),
            None => self.for_list(sql, object),
        }
    }

    /// `object` is like `FUNCTION a(int, text), b`.
    fn for_list(&self, sql: &str, object: KeywordMatcher<'_>) -> Option<String> {
        let list = object.after_any(&ONE).filter(|list| !list.starts(&["."]))?;
        let mut depth = 0usize;
        let routines = list.0.split(|token| {
            depth = (depth + usize::from(token.is("("))).saturating_sub(usize::from(token.is(")")));
            depth == 0 && token.is(",")
        });
        let routines: Vec<&str> = routines
            .filter(|routine| name_of(routine).is_some_and(|name| !self.granted.contains(&name)))
            .filter_map(|routine| sql.get(routine.first()?.start..routine.last()?.end()))
            .collect();
        let kind = object.0.first()?.text;
        (!routines.is_empty())
            .then(|| format!("REVOKE EXECUTE ON {kind} {} FROM {TENANT}", routines.join(", ")))
    }

    /// `object` is like `FUNCTIONS IN SCHEMA a, b`.
    fn for_schemas(&self, object: KeywordMatcher<'_>) -> Option<String> {
        let schemas = object.after_any(&MANY)?.after(&["in", "schema"])?;
        let schemas = array(schemas.0.iter().filter(|token| !token.is(",")).map(|token| token.text));
        let kinds = match object.0.first()?.value().as_str() {
            "functions" => "'f', 'a', 'w'",
            "procedures" => "'p'",
            _ => "'f', 'a', 'w', 'p'",
        };
        let granted = array(self.granted.iter().map(String::as_str));
        Some(format!(
            "DO $reeve$ DECLARE one regprocedure; BEGIN FOR one IN SELECT oid FROM pg_catalog.pg_proc \
             WHERE pronamespace = ANY ({schemas}::regnamespace[]::oid[]) AND prokind IN ({kinds}) \
             AND pg_catalog.pg_get_userbyid(proowner) = current_user AND lower(proname) <> ALL ({granted}) \
             LOOP EXECUTE pg_catalog.format('REVOKE EXECUTE ON ROUTINE %s FROM {TENANT}', one); END LOOP; END $reeve$"
        ))
    }
}

fn tokens(sql: &str) -> impl Iterator<Item = Token<'_>> {
    Lexer::new(sql).filter(|token| token.class != Class::Comment)
}

/// The last part of the name at the start of `routine`.
fn name_of(routine: &[Token<'_>]) -> Option<String> {
    let name = routine.iter().take_while(|token| !token.is("(")).last()?;
    Some(name.value().to_ascii_lowercase())
}

fn array<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    let literals: Vec<String> = texts.map(|text| format!("'{}'", text.replace('\'', "''"))).collect();
    format!("ARRAY[{}]::text[]", literals.join(","))
}
