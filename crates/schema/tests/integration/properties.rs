//! Property tests of the statement splitter and the layout readers. The input is generated from a fixed seed. Set
//! `PROPTEST_RNG_SEED` to use another seed.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};
use reeve_schema::{Folder, Layout, Options, lint, split};

use crate::{folder_with, names, parse};

fn config() -> Config {
    let default = Config::default();
    let is_chosen = std::env::var_os("PROPTEST_RNG_SEED").is_some();
    Config {
        rng_seed: if is_chosen { default.rng_seed } else { RngSeed::Fixed(1) },
        failure_persistence: None,
        ..default
    }
}

/// SQL expressions that could mislead the splitter. Most contain a semicolon or a quote that does not end the
/// statement.
const VALUES: &[&str] = &[
    "'a;b'",
    "'it''s;'",
    "E'\\';'",
    "'\\'",
    "\"a;\"\"b\"",
    "$$;'$$",
    "$a$ $$; $a$",
    "(1;\n2)",
    "/* ; /* ' */ ; */ 1",
    "-- ;'\n1",
    "a$$",
    "'đ;'",
    "U&'\\0061;'",
    "1::int",
];
const GAPS: &[&str] = &[";", ";\n", " ;\r\n\r\n", ";;", "; -- ';\n", "/* ; */;\t"];
const FRAGMENTS: &[&str] = &[
    "'",
    "\"",
    "$$",
    "$a$",
    "$",
    "E'",
    "U&",
    "\\",
    "/*",
    "*/",
    "--",
    "(",
    ")",
    "[",
    "]",
    ";",
    ";",
    ":",
    ",",
    ".",
    " ",
    "\n",
    "\r",
    "đ",
    "\u{feff}",
    "1",
    "a ",
    "begin ",
    "atomic ",
    "end ",
    "case ",
    "commit ",
    "create ",
    "function ",
    "extension ",
    "schema ",
    "alter table ",
    "drop ",
    "grant ",
    "on ",
    "to ",
    "set ",
    "copy a from stdin;\n",
    "\\.\n",
    "${a}",
    "${",
    "--> statement-breakpoint",
    "\n-- migrate:up\n",
    "\n-- migrate:down\n",
    "\n-- +goose Up\n",
    "\n-- +goose StatementBegin\n",
    "\n-- reeve-note: ${a}='\n",
];
const PATHS: &[&str] = &[
    "1_a.sql",
    "1_a.up.sql",
    "1_a.down.sql",
    "2__b.sql",
    "đ.sql",
    "V1__a.sql",
    "U1__a.sql",
    "B2__a.sql",
    "R__a.sql",
    "V1__a.sql.conf",
    "afterMigrate.sql",
    "1_a/up.sql",
    "1_a/down.sql",
    "1_a/metadata.toml",
    "2_b/migration.sql",
    "old/3_c.sql",
    "meta/_journal.json",
    "versions.toml",
    "4_d.go",
];

fn noise() -> impl Strategy<Value = String> {
    vec(select(FRAGMENTS), 0..24).prop_map(|parts| parts.concat())
}

/// Returns the name and path that the layout's migration tool would give to the migration with this number.
fn written_by(layout: Layout, number: u32) -> (String, String) {
    let name = match layout {
        Layout::Flyway => format!("V{number}__a"),
        Layout::Prisma | Layout::Dbmate | Layout::Supabase | Layout::Atlas => format!("{number:014}_a"),
        Layout::Hasura => format!("{number:013}_a"),
        Layout::Diesel if number.is_multiple_of(2) => format!("0000-00-00-{number:06}_a"),
        Layout::Diesel => format!("{number:014}_a"),
        _ => format!("{number}_a"),
    };
    let ending = match layout {
        Layout::Prisma => "/migration.sql",
        Layout::Diesel | Layout::Hasura => "/up.sql",
        Layout::GolangMigrate => ".up.sql",
        _ => ".sql",
    };
    (name.clone(), name + ending)
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn split_statements_keep_their_text_and_line_numbers(parts in vec((vec(select(VALUES), 1..4), select(GAPS)), 1..8)) {
        let (mut text, mut expected) = (String::new(), Vec::new());
        for (values, gap) in parts {
            let sql = format!("SELECT {}", values.join(", "));
            expected.push((text.matches('\n').count() as u32 + 1, sql.clone()));
            text.push_str(&sql);
            text.push_str(gap);
        }
        let found: Vec<(u32, String)> = split("a.sql", &text).unwrap().into_iter().map(|one| (one.line, one.sql)).collect();
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn any_text_is_parsed_or_refused_with_the_file_name(text in noise()) {
        for layout in Layout::ALL {
            match parse(layout, &text) {
                Ok(migration) => {
                    let lines = text.matches('\n').count() as u32 + 1;
                    prop_assert!(migration.up.statements.iter().all(|one| (1..=lines).contains(&one.line)));
                    prop_assert!(migration.up.units().len() <= migration.up.statements.len());
                    prop_assert!(migration.up.drops().iter().all(|object| !object.is_empty()));
                    prop_assert!(lint(&migration.file, &migration.up).iter().all(|one| one.line <= lines));
                }
                Err(error) => prop_assert!(error.to_string().starts_with("a.sql"), "{}", error),
            }
        }
    }

    #[test]
    fn every_layout_reads_all_its_files_in_order(layout in select(Layout::ALL.to_vec()), numbers in btree_set(1..2_000u32, 1..6)) {
        prop_assume!(!matches!(layout, Layout::Dump | Layout::Manifest));
        let sql = match layout {
            Layout::Dbmate => "-- migrate:up\nSELECT 1;",
            Layout::Goose => "-- +goose Up\nSELECT 1;",
            _ => "SELECT 1;",
        };
        let written: Vec<(String, String)> = numbers.iter().map(|number| written_by(layout, *number)).collect();
        let entries = written.iter().zip(&numbers).map(|((name, _), when)| format!(r#"{{"tag": "{name}", "when": {when}}}"#));
        let journal = format!(r#"{{"entries": [{}]}}"#, entries.collect::<Vec<_>>().join(","));
        let mut files: Vec<(&str, &str)> = written.iter().map(|(_, path)| (path.as_str(), sql)).collect();
        files.extend((layout == Layout::Drizzle).then_some(("meta/_journal.json", journal.as_str())));
        let root = folder_with(&files);
        let expected: Vec<&str> = written.iter().map(|(name, _)| name.as_str()).collect();
        for layout in [Some(layout), None] {
            let folder = Folder::read(root.path(), &Options { layout, ..Options::default() }).unwrap();
            prop_assert_eq!(&names(&folder.versions), &expected);
        }
    }

    #[test]
    fn no_sql_file_is_skipped_silently(
        paths in btree_set(select(PATHS), 1..5),
        text in prop_oneof![3 => Just("SELECT 1;".to_owned()), 1 => noise()],
    ) {
        let files: Vec<(&str, &str)> = paths.iter().map(|path| (*path, text.as_str())).collect();
        let root = folder_with(&files);
        for layout in Layout::ALL.map(Some).into_iter().chain([None]) {
            let Ok(folder) = Folder::read(root.path(), &Options { layout, ..Options::default() }) else {
                continue;
            };
            let migrations = folder.versions.iter().chain(&folder.repeatables);
            let used: Vec<&str> = migrations
                .flat_map(|one| [&one.file].into_iter().chain(&one.down_file))
                .map(|file| file.path.as_str())
                .collect();
            // Skip folders with a Flyway baseline. The baseline replaces earlier files, and the warning counts those
            // files without naming them.
            let has_baseline = folder.layout == Layout::Flyway && paths.contains("B2__a.sql");
            for path in paths.iter().filter(|path| path.ends_with(".sql") && !has_baseline) {
                let is_named = folder.warnings.iter().any(|warning| warning.starts_with(*path));
                prop_assert!(used.contains(path) || is_named, "{} in {}", path, folder.layout);
            }
        }
    }
}
