//! Finds the statements of a script that drop tables, columns or rows. Access policies use the result.

use crate::lexer::{Class, Lexer, Token};
use crate::{Migration, Removal, Script, Statement};

/// How many levels of nested string literals are searched for SQL. For example, an `EXECUTE` inside a `DO` has two
/// levels.
const DEPTH_MAX: usize = 4;
/// If one of these words follows `ALTER TABLE ... DROP`, no data is lost.
const HARMLESS_DROPS: [&str; 5] = ["constraint", "default", "expression", "identity", "not"];
/// With `CASCADE`, dropping one of these objects also drops tables or columns.
const CONTAINERS: [&str; 9] =
    ["collation", "domain", "extension", "function", "materialized", "routine", "schema", "type", "view"];
/// In PL/pgSQL, a new statement begins after each of these keywords.
const BLOCK_WORDS: [&str; 5] = ["atomic", "begin", "else", "loop", "then"];
/// The placeholder for a part of a statement that is computed at run time. SQL's `format` uses the same character.
const COMPUTED: &str = "%";

impl Migration {
    /// The line and the kind of the first statement whose check for values is skipped, because the call or a comment
    /// in the file accepts data loss. Without an acceptance, such a statement stops before it loses a value.
    pub fn accepted_loss(&self, call_accepts: bool) -> Option<(u32, &'static str)> {
        let file_accepts = Removal::is_accepted_in(&self.file.bytes);
        let found = self.up.statements.iter().find(|one| {
            (call_accepts && !one.removes.is_empty()) || (file_accepts && !Removal::of(&one.sql).is_empty())
        });
        found.map(|one| (one.line, "accepted loss of values"))
    }
}

impl Script {
    /// The line and the kind of the first statement that can drop data.
    pub fn data_loss(&self) -> Option<(u32, &'static str)> {
        first_loss(&self.statements)
    }

    /// Like [`Script::data_loss`], for a channel's first version. The tables that `pg_dump --clean` drops do not count,
    /// as long as each is checked for rows when the script runs.
    pub fn data_loss_of_first_version(&self) -> Option<(u32, &'static str)> {
        let (cleanup, rest) = self.statements.split_at(self.cleanup_length());
        first_loss(cleanup.iter().filter(|one| one.removes.is_empty()).chain(rest))
    }
}

fn first_loss<'a>(statements: impl IntoIterator<Item = &'a Statement>) -> Option<(u32, &'static str)> {
    // The routines that this script creates and that would drop data if they were called.
    let mut routines: Vec<(String, &'static str)> = Vec::new();
    for statement in statements {
        let words = tokens(&statement.sql);
        let starts = |choices: &[&str]| is_any(words.first(), choices);
        let is_routine = words.iter().take(4).any(|word| word.is("function") || word.is("procedure"));
        if starts(&["create"]) && is_routine {
            let name =
                words.windows(2).find(|pair| pair[1].is("(")).map(|pair| pair[0].value().to_lowercase());
            routines.extend(name.zip(in_code(&words, DEPTH_MAX)));
            continue;
        }
        let direct = in_code(&words, if starts(&["do"]) { DEPTH_MAX } else { 0 });
        let called = || {
            let text = starts(&["do", "select", "with"]).then(|| statement.sql.to_lowercase())?;
            routines.iter().find(|(name, _)| text.contains(name.as_str())).map(|(_, kind)| *kind)
        };
        if let Some(kind) = direct.or_else(called) {
            return Some((statement.line, kind));
        }
    }
    None
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    Lexer::new(text).filter(|token| token.class != Class::Comment).collect()
}

fn is_any(word: Option<&Token<'_>>, choices: &[&str]) -> bool {
    word.is_some_and(|word| choices.iter().any(|choice| word.is(choice)))
}

fn in_code(words: &[Token<'_>], depth: usize) -> Option<&'static str> {
    let mut strings = words.iter().filter(|word| depth > 0 && is_string(word));
    let direct = words.split(|word| word.is(";")).find_map(in_statement);
    direct.or_else(|| strings.find_map(|text| in_code(&tokens(&text.value()), depth - 1))).or_else(|| {
        let deeper = depth.checked_sub(1)?;
        words
            .split(|word| word.is(";"))
            .filter_map(concatenated)
            .find_map(|text| in_code(&tokens(&text), deeper))
    })
}

fn is_string(word: &Token<'_>) -> bool {
    matches!(word.class, Class::String | Class::DollarString)
}

/// The text that a statement builds from several strings.
fn concatenated(words: &[Token<'_>]) -> Option<String> {
    if !words.iter().any(|word| is_any(Some(word), &["|", "concat", "concat_ws"])) {
        return None;
    }
    let mut text = String::new();
    for word in words.iter().skip_while(|word| !is_string(word)) {
        if is_string(word) {
            text += &word.value();
        } else if word.class != Class::Symbol {
            text.extend([" ", COMPUTED, " "]);
        } else if word.is(",") {
            text.push(' ');
        }
    }
    Some(text)
}

fn in_statement(words: &[Token<'_>]) -> Option<&'static str> {
    let cascades = words.iter().any(|word| word.is("cascade"));
    let mut altered = None;
    for (at, word) in words.iter().enumerate() {
        let (previous, next) = (words[..at].last(), words.get(at + 1));
        let is_first = previous.is_none() || is_any(previous, &BLOCK_WORDS);
        if word.is("alter") && altered.is_none() {
            altered = next;
        } else if word.is("drop") {
            if altered.is_none() && is_any(next, &["table", "owned"]) {
                return Some("DROP TABLE");
            } else if is_any(next, &["column"])
                || (is_any(altered, &["table", "type"]) && !is_any(next, &HARMLESS_DROPS))
            {
                return Some("DROP COLUMN");
            } else if cascades && is_any(next, &CONTAINERS) {
                return Some("DROP with CASCADE");
            } else if is_first && is_any(next, &[COMPUTED]) {
                return Some("DROP of a computed kind of object");
            }
        } else if word.is("delete") && (is_any(next, &["from"]) || is_any(previous, &["then"])) {
            return Some("DELETE");
        } else if word.is("unlogged") && is_any(previous, &["set"]) {
            return Some("SET UNLOGGED");
        } else if is_first && word.is("truncate") {
            return Some("TRUNCATE");
        } else if is_any(Some(word), &["lo_unlink", "lo_truncate", "lo_truncate64"])
            && is_any(next, &["("])
            && !is_any(previous, &["function"])
        {
            return Some("removal of large objects");
        } else if is_first && word.is("call") {
            return Some("CALL of a procedure, which is not checked");
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::{File, Kind, Layout, Migration};

    #[test]
    fn a_type_change_counts_only_if_its_loss_is_accepted() {
        let change = "ALTER TABLE t ALTER COLUMN \"d\" SET DATA TYPE TIME";
        let commented = format!("-- reeve:accept-data-loss\n{change}");
        for (sql, call_accepts, counts) in [
            (change, false, false),
            (change, true, true),
            (commented.as_str(), false, true),
            ("UPDATE t SET a = NULL", true, true),
            ("ALTER TABLE t ADD b int", true, false),
        ] {
            let file = File { path: "1_a.sql".into(), bytes: sql.into() };
            let parsed = Migration::parse(Layout::Numbered, Kind::Version, "1_a".into(), file, None).unwrap();
            assert_eq!(parsed.accepted_loss(call_accepts).is_some(), counts, "{sql}");
        }
    }

    #[test]
    fn only_statements_that_drop_data_are_found() {
        let purge = "CREATE FUNCTION purge() RETURNS void LANGUAGE sql AS 'DELETE FROM t';";
        for (sql, expected) in [
            ("drop /* old */ table if exists t", "DROP TABLE"),
            ("ALTER TABLE t ADD b int, DROP a", "DROP COLUMN"),
            ("DROP SCHEMA lab CASCADE", "DROP with CASCADE"),
            ("-- squawk-ignore-file\nTRUNCATE t", "TRUNCATE"),
            ("WITH d AS (DELETE FROM t RETURNING 1) SELECT 1", "DELETE"),
            ("MERGE INTO t USING s ON true WHEN MATCHED THEN DELETE", "DELETE"),
            ("DO $$ BEGIN EXECUTE format('DROP TABLE %I', 't'); END $$", "DROP TABLE"),
            (&format!("{purge} SELECT purge()"), "DELETE"),
            (purge, ""),
            (
                "do $$ begin execute 'drop schema ' || quote_ident('old') || ' cascade'; end $$",
                "DROP with CASCADE",
            ),
            ("do $$ begin execute 'alter table '||t||' drop '||'body'; end $$", "DROP COLUMN"),
            ("do $$ begin execute 'alter table '||t||' drop constraint '||c; end $$", ""),
            ("do $$ begin execute 'drop '||kind||' old'; end $$", "DROP of a computed kind of object"),
            ("select lo_unlink(oid) from t", "removal of large objects"),
            ("ALTER TABLE t DROP CONSTRAINT c, ALTER a DROP NOT NULL, ALTER a DROP DEFAULT", ""),
            ("CREATE TABLE t (a int REFERENCES u ON DELETE CASCADE)", ""),
            ("DROP INDEX i; DROP VIEW v; DROP TYPE mood", ""),
            ("DROP VIEW v CASCADE", "DROP with CASCADE"),
            ("ALTER TABLE t SET UNLOGGED", "SET UNLOGGED"),
            ("CREATE TRIGGER g BEFORE TRUNCATE ON t EXECUTE FUNCTION f()", ""),
            ("INSERT INTO t VALUES ('DROP TABLE t')", ""),
            ("-- migrate:up\nCREATE TABLE t ();\n-- migrate:down\nDROP TABLE t;", ""),
        ] {
            let file = File { path: "1_a.sql".into(), bytes: sql.into() };
            let parsed = Migration::parse(Layout::Numbered, Kind::Version, "1_a".into(), file, None).unwrap();
            assert_eq!(parsed.up.data_loss().map_or("", |(_, kind)| kind), expected, "{sql}");
        }
    }
}
