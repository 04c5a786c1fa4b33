//! Warnings about statements that harm a database in use.

use reeve_schema::{Harm, Layout, Warning, lint};

use crate::parse;

fn warnings(sql: &str) -> Vec<Warning> {
    let migration = parse(Layout::Numbered, sql).unwrap();
    lint(&migration.file, &migration.up)
}

#[test]
fn each_harmful_statement_gets_one_warning() {
    use Harm::*;
    for (sql, harm, rule) in [
        ("DROP TABLE visits", DropsData, "ban-drop-table"),
        (r#"ALTER TABLE "Visit" DROP COLUMN "note""#, DropsData, "ban-drop-column"),
        ("DROP SCHEMA old CASCADE", DropsData, "ban-drop-schema"),
        ("DROP TYPE shift CASCADE", DropsData, "drop-cascade"),
        ("TRUNCATE visits", DropsData, "delete-all-rows"),
        ("DELETE FROM visits", DropsData, "delete-all-rows"),
        ("ALTER TABLE visits ALTER id SET DATA TYPE bigint", RewritesTable, "changing-column-type"),
        (
            "ALTER TABLE visits ADD key uuid DEFAULT gen_random_uuid()",
            RewritesTable,
            "adding-field-with-default",
        ),
        ("ALTER TABLE visits ADD COLUMN n bigserial", RewritesTable, "adding-serial-column"),
        ("VACUUM (FULL) visits", RewritesTable, "rewrite-table"),
        ("CLUSTER visits", RewritesTable, "rewrite-table"),
        ("ALTER TABLE visits SET UNLOGGED", RewritesTable, "rewrite-table"),
        ("CREATE INDEX ON visits (day)", LocksTable, "require-concurrent-index-creation"),
        ("DROP INDEX visits_day", LocksTable, "require-concurrent-index-deletion"),
        ("ALTER TABLE visits ALTER day SET NOT NULL", LocksTable, "adding-not-nullable-field"),
        ("ALTER TABLE visits ADD CONSTRAINT c CHECK (day > 0)", LocksTable, "constraint-missing-not-valid"),
        ("ALTER TABLE visits ADD CONSTRAINT u UNIQUE (day)", LocksTable, "disallowed-unique-constraint"),
        (
            "ALTER TABLE visits ADD FOREIGN KEY (p) REFERENCES people",
            LocksTable,
            "adding-foreign-key-constraint",
        ),
        ("UPDATE visits SET day = (SELECT 1 WHERE true)", LocksTable, "update-all-rows"),
        ("LOCK visits", LocksTable, "lock-table"),
        ("REFRESH MATERIALIZED VIEW totals", LocksTable, "require-concurrent-refresh"),
        ("ALTER TABLE visits ADD COLUMN ward int NOT NULL", BreaksClients, "adding-required-field"),
        ("ALTER TABLE visits RENAME day TO date", BreaksClients, "renaming-column"),
    ] {
        let found = warnings(&format!("INSERT INTO wards VALUES ('é');\n\n{sql};"));
        let found: Vec<_> = found.iter().map(|w| (w.line, w.harm, w.rule.as_str())).collect();
        assert_eq!(found, [(3, harm, rule)], "{sql}");
    }
}

#[test]
fn safe_statements_and_new_tables_get_no_warning() {
    for sql in [
        "ALTER TABLE visits ADD COLUMN note text, ADD serial text, ADD seen boolean NOT NULL DEFAULT false",
        "ALTER TABLE visits ADD made timestamp(3) NOT NULL DEFAULT CURRENT_TIMESTAMP",
        "CREATE INDEX CONCURRENTLY ON visits (day)",
        "ALTER TABLE visits ADD CONSTRAINT c CHECK (day > 0) NOT VALID",
        "UPDATE visits SET day = 1 WHERE day IS NULL; DELETE FROM visits WHERE day < 0",
        "SELECT 'DROP TABLE visits'; -- TRUNCATE visits",
        r#"CREATE TABLE "Lab" (id int, p int); CREATE UNIQUE INDEX i ON "Lab" (id);
           ALTER TABLE ONLY public."Lab" ADD PRIMARY KEY (id), ADD FOREIGN KEY (p) REFERENCES people; DROP TABLE "Lab""#,
        "this is not SQL",
    ] {
        assert_eq!(warnings(sql), [], "{sql}");
    }
}

#[test]
fn a_comment_silences_a_rule_for_a_statement_or_a_file() {
    let lines = |sql: &str| warnings(sql).iter().map(|w| w.line).collect::<Vec<_>>();
    let two = "DROP TABLE a;\nTRUNCATE b;";
    assert_eq!(lines(&format!("-- squawk-ignore ban-drop-table -- unused\n-- DropTable\n{two}")), [4]);
    assert_eq!(lines(&format!("-- squawk-ignore lock-table\n{two}")), [2, 3]);
    assert_eq!(lines(&format!("-- squawk-ignore\n{two}")), [3]);
    assert_eq!(lines(&format!("-- squawk-ignore-file lock-table, delete-all-rows\n{two}")), [2]);
}

#[test]
fn a_down_section_is_not_checked_with_the_up_script() {
    let sql =
        "-- migrate:up\nALTER TABLE a ADD b int;\nDROP TABLE c;\n-- migrate:down\nALTER TABLE a DROP b;\n";
    let shown: Vec<String> = warnings(sql).iter().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        [
            "a.sql:3: drops a table with its data; first deploy code that no longer uses the table (ban-drop-table)"
        ]
    );
}
