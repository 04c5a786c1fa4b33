//! Tests scripts that do not run in a single transaction. Such a script is divided into units that commit separately.

use reeve_schema::{Interruption, Layout};

use crate::parse;

#[test]
fn each_block_and_each_statement_outside_a_block_is_one_unit() {
    let sql = "SELECT 1; COMMIT; BEGIN ISOLATION LEVEL SERIALIZABLE; SAVEPOINT s; ROLLBACK TO s; COMMIT AND CHAIN; \
               SELECT 2; ROLLBACK; VACUUM";
    let script = parse(Layout::Numbered, sql).unwrap().up;
    let units = script.units();
    let shapes: Vec<_> = units.iter().map(|u| (u.begin, u.statements.len(), u.rolls_back)).collect();
    let begin = Some("BEGIN ISOLATION LEVEL SERIALIZABLE");
    assert_eq!(shapes, [(None, 1, false), (begin, 2, false), (begin, 1, true), (None, 1, false)]);
}

#[test]
fn statements_are_classified_by_the_effect_of_interrupting_them() {
    let on = |table: &str| Interruption::CreateIndex { table: table.into() };
    for (sql, expected) in [
        ("CREATE INDEX CONCURRENTLY ON visits(day)", on("visits")),
        (
            r#"create unique index concurrently if not exists "on" on only lab . "Re sult" using btree (a)"#,
            on(r#"lab."Re sult""#),
        ),
        ("DROP INDEX CONCURRENTLY i", Interruption::DropIndex),
        ("REINDEX (CONCURRENTLY) TABLE visits", Interruption::Reindex),
        ("REINDEX SCHEMA public", Interruption::Harmless),
        ("VACUUM visits", Interruption::Harmless),
        ("CALL backfill()", Interruption::Unknown),
    ] {
        let script = parse(Layout::Numbered, sql).unwrap().up;
        assert_eq!(script.statements[0].interruption(), expected, "{sql}");
    }
}

#[test]
fn settings_and_definitions_are_recognised() {
    let sql = "SET search_path = lab; SELECT pg_catalog.set_config('a.b', '1', false); SELECT 1; ALTER TABLE a ADD b int";
    let script = parse(Layout::Numbered, sql).unwrap().up;
    let kinds: Vec<_> = script.statements.iter().map(|s| (s.is_setting(), s.is_definition())).collect();
    assert_eq!(kinds, [(true, false), (true, false), (false, false), (false, true)]);
}
