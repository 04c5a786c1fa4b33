//! Finds role names in text that the role map does not rewrite, such as a policy's expression or a function's body.

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use super::role_names::{LOOKS_UP_ROLES, RoleNote, is_any};
use crate::roles::RoleMap;

/// The keywords that evaluate to the name of the session's role.
const LOGIN_NAMES: [&str; 3] = ["current_user", "current_role", "session_user"];
const BEFORE_ASSIGNMENT: [&str; 9] = ["set", "declare", "begin", "then", "else", "loop", ",", ";", ":"];
const BEFORE_CONDITION: [&str; 10] =
    ["where", "and", "or", "not", "on", "if", "elsif", "when", "select", "return"];
/// Enough tokens for `CREATE OR REPLACE RECURSIVE VIEW`.
const LEADING_WORDS: usize = 5;

/// Checks a statement whose role names have already been mapped.
pub(super) fn notes(sql: &str, roles: &RoleMap) -> Vec<RoleNote> {
    let tokens = || Lexer::new(sql).filter(|token| token.class != Class::Comment);
    let leading: Vec<Token<'_>> = tokens().take(LEADING_WORDS).collect();
    let words = KeywordMatcher(&leading);
    let object = words
        .after_any(&["create", "alter"])
        .map(|rest| rest.skip(&["or", "replace"]).skip_any(&["materialized", "recursive"]));
    let defines = |kinds: &[&str]| object.is_some_and(|object| object.after_any(kinds).is_some());

    let is_routine = words.creates_routine();
    let mut names: Vec<&str> = roles
        .names()
        .filter(|name| is_literal(sql, name) || (is_routine && is_in_command(sql, name)))
        .collect();
    // In any other statement, a string that equals a role's name is probably data.
    if !names.is_empty() && !defines(&["policy", "function", "procedure", "view"]) {
        let lower = sql.to_ascii_lowercase();
        if !LOOKS_UP_ROLES.iter().chain(&LOGIN_NAMES).any(|sign| lower.contains(sign)) {
            names.clear();
        }
    }
    let depends_on_login = if defines(&["policy"]) {
        // Skip `TO CURRENT_USER`, which comes before the expressions.
        let expressions: Vec<Token<'_>> = tokens().skip_while(|token| !token.is("(")).collect();
        // A test of a membership or a privilege gives the same result for all of a tenant's logins.
        let is_test =
            |function: &Token<'_>| function.is("pg_has_role") || function.value().ends_with("_privilege");
        (0..expressions.len()).any(|at| {
            is_any(&expressions[at], &LOGIN_NAMES)
                && !matches!(&expressions[..at], [.., function, _] if function.class == Class::Word && is_test(function))
        })
    } else {
        let may_define_policy = || words.starts(&["do"]) && sql.to_ascii_lowercase().contains("policy");
        let is_body = |token: &Token<'_>| matches!(token.class, Class::String | Class::DollarString);
        (defines(&["function", "procedure", "view"]) || may_define_policy())
            && (compares_login(sql)
                || (!defines(&["view"])
                    && tokens().any(|token| is_body(&token) && compares_login(&token.value()))))
    };
    let notes = names.into_iter().map(|name| RoleNote::NameInText(name.to_owned()));
    notes.chain(depends_on_login.then_some(RoleNote::UsesLoginName)).collect()
}

/// Whether the text compares the name of the session's role with a value. Storing the name, as an audit trigger does,
/// is no comparison. Neither is looking the role up in the catalogs.
fn compares_login(text: &str) -> bool {
    let tokens: Vec<Token<'_>> = Lexer::new(text).filter(|token| token.class != Class::Comment).collect();
    let mut places = (0..tokens.len()).filter(|at| is_any(&tokens[*at], &LOGIN_NAMES));
    places.any(|at| {
        let (before, after) = (&tokens[..at], &tokens[at + 1..]);
        let is_near = |distance: usize, words: &[&str]| {
            let mut near = before.iter().rev().take(distance).chain(after.iter().take(distance));
            near.any(|token| is_any(token, words))
        };
        !is_near(2, &LOGIN_NAMES)
            && !is_near(4, &["rolname", "usename", "grantee"])
            && (starts_comparison(after) || ends_comparison(before))
    })
}

fn starts_comparison(tokens: &[Token<'_>]) -> bool {
    let rest = KeywordMatcher(tokens).skip(&[")"]);
    let rest = rest.after(&["::"]).and_then(KeywordMatcher::value).map_or(rest, |(_, rest)| rest);
    rest.skip(&["not"]).after_any(&["=", "<", "!", "~", "in", "like", "ilike"]).is_some()
}

/// Whether the tokens end with `<>`, or with a `=` that is no assignment.
fn ends_comparison(tokens: &[Token<'_>]) -> bool {
    let tokens = tokens.split_last().filter(|(last, _)| last.is("(")).map_or(tokens, |(_, rest)| rest);
    match tokens {
        [.., less, greater] if less.is("<") && greater.is(">") => true,
        [left @ .., equals] if equals.is("=") => {
            let is_in_name = |token: &Token<'_>| {
                (token.is(".") || matches!(token.class, Class::Word | Class::QuotedName))
                    && !is_any(token, &BEFORE_ASSIGNMENT)
                    && !is_any(token, &BEFORE_CONDITION)
            };
            let start = left.iter().rfind(|token| !is_in_name(token));
            start.is_some_and(|token| !is_any(token, &BEFORE_ASSIGNMENT))
        }
        _ => false,
    }
}

/// Whether the name is a whole string, as in `'app'`, or an element of an array, as in `'{app,ro}'`.
fn is_literal(sql: &str, name: &str) -> bool {
    sql.match_indices(name).any(|(at, _)| {
        let (before, after) =
            (sql[..at].trim_end_matches('"'), sql[at + name.len()..].trim_start_matches('"'));
        let is_in_array = || before.rsplit_once('\'').is_some_and(|(_, string)| string.starts_with('{'));
        (before.ends_with('\'') && after.starts_with('\''))
            || (before.ends_with(['{', ',']) && after.starts_with(['}', ',']) && is_in_array())
    })
}

/// Whether the name follows a keyword that introduces a role, as in `GRANT ... TO app` or `SET ROLE app`.
fn is_in_command(sql: &str, name: &str) -> bool {
    let is_in_word = |one: char| one.is_alphanumeric() || one == '_';
    sql.match_indices(name).any(|(at, _)| {
        let (before, after) = (sql[..at].trim_end_matches('"'), &sql[at + name.len()..]);
        let keyword = before.trim_end().rsplit(|one: char| !is_in_word(one)).next().unwrap_or_default();
        before.ends_with(char::is_whitespace)
            && !after.starts_with(|one: char| is_in_word(one) || one == '.')
            && ["to", "role", "authorization"].iter().any(|word| keyword.eq_ignore_ascii_case(word))
    })
}
