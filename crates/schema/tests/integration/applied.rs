//! Tests which versions a tool's history table shows as applied, and which versions a baseline replaces.

use reeve_schema::applied::{self, Mismatch, Row};
use reeve_schema::squash::{self, Baseline, Stored};
use reeve_schema::{Folder, Kind, Layout, Migration, comparison, history};

use crate::{Files, assert_refused, file, names, read};

fn migration(layout: Layout, kind: Kind, name: &str) -> Migration {
    let text = match layout {
        Layout::Goose => "-- +goose Up\nSELECT 1;",
        Layout::Dbmate => "-- migrate:up\nSELECT 1;\n-- migrate:down\n",
        _ => "SELECT 1;",
    };
    Migration::parse(layout, kind, name.to_owned(), file("a.sql", text), None).unwrap()
}

/// Parses rows separated by spaces. Each is `key:state:checksum:title:script`; trailing fields may be omitted.
fn rows(words: &str) -> Vec<Row> {
    let row = |word: &str| {
        let mut parts = word.split(':');
        let mut next = |default: &str| parts.next().unwrap_or(default).to_owned();
        Row { key: next(""), state: next("applied"), checksum: next(""), title: next(""), script: next("") }
    };
    words.split_whitespace().map(row).collect()
}

#[track_caller]
fn check(found: Result<std::collections::BTreeSet<u32>, Mismatch>, expected: &str, case: &str) {
    match found {
        Ok(numbers) => assert_eq!(format!("{:?}", Vec::from_iter(numbers)), expected, "{case}"),
        Err(Mismatch::Ambiguous(why)) => assert_eq!(expected, "ambiguous", "{case}: {why}"),
        Err(Mismatch::Other(why)) => assert!(why.contains(expected), "{case}: {why}"),
    }
}

#[test]
fn each_history_table_is_read_by_the_rules_of_its_tool() {
    use Layout::*;
    let (numbered, flyway, from_b2) = ("1_a 2_b 3_c", "V1__a V2__b V3__c", "B2__all V3__c");
    // Each case has the layout, the channel's versions, the history rows and the expected result. In the channel's
    // versions, `a b c / all 2` means that the baseline file `all` replaces the first two versions.
    let cases = [
        (Prisma, "a c b", "a b c", "[1, 2, 3]"),
        (Prisma, "a b c", "a c", "[1, 3]"),
        (Prisma, "a b c", "a b:failed", "its migration b failed"),
        (Prisma, "a b c", "a x b", "it has x, which the channel lacks"),
        (Prisma, "a", "a v w x y z", "v, w, x and 2 more"),
        (Prisma, "all c", "a b all", "[1]"),
        (Prisma, "all c", "a b", "it has a, b, which"),
        (Prisma, "a b c / all 2", "all", "[1, 2]"),
        (Prisma, "a b c / all 2", "a", "[1]"),
        (Prisma, "a b c / a 2", "a c", "[1, 2, 3]"),
        (Prisma, "a b c d / a 3", "a b", "[1, 2]"),
        (Prisma, "a b c / a 2", "a", "ambiguous"),
        (Sqlx, "1_a 2_b 3_c / 2_all 2", "2", "[1, 2]"),
        (Goose, numbered, "1 2 2:undone 3", "[1, 3]"),
        (Goose, numbered, "1 2 2:undone 2", "[1, 2]"),
        (Dbmate, "01_a 02_b", "02", "[2]"),
        (GolangMigrate, numbered, "2:baseline", "[1, 2]"),
        (GolangMigrate, numbered, "2:failed", "failed"),
        (GolangMigrate, numbered, "4:baseline", "it has 4, which"),
        (GolangMigrate, "1_a 2_b 3_c / 2_all 2", "2:baseline", "[1, 2]"),
        (GolangMigrate, "1_a 2_b 3_c / 1_all 2", "1:baseline", "ambiguous"),
        (Flyway, flyway, "1.0 3 view:repeatable", "[1, 3]"),
        (Flyway, flyway, "1 2 3 3:undone", "[1, 2]"),
        (Flyway, flyway, "1 2 2:deleted 9 9:deleted", "[1]"),
        (Flyway, flyway, "1 2:failed", "its migration 2 failed"),
        (Flyway, flyway, "2:baseline", "[1, 2]"),
        (Flyway, flyway, "2:baseline 2:undone", "[1]"),
        (Flyway, flyway, "0:baseline 1", "[1]"),
        (Flyway, flyway, "7:baseline", "it has 7, which"),
        (Flyway, from_b2, "1 2", "[1]"),
        (Flyway, from_b2, "1 2 1:deleted 2:deleted 3", "[1, 2]"),
        (Flyway, from_b2, "2:baseline 3", "[1, 2]"),
        (Flyway, from_b2, "1", "older than B2__all"),
        (Flyway, "V1__a V2__b V3__c / B2__all 2", "1 2 1:deleted 2:deleted", "[1, 2]"),
        (Flyway, "V1__a V2__b / B2.5__all 2", "2.5:baseline", "[1, 2]"),
        // V2 was merged after the baseline's file was written.
        (Flyway, "V1__a V3__c V2__b / B3__all 2", "3:baseline::all:B3__all.sql", "[1, 2]"),
        (Flyway, "V1__a V3__c V2__b / B3__all 2", "3:baseline", "[1, 2, 3]"),
        // In these cases, a row may record a different migration under the same version number. 78787420 is the
        // checksum of each file in the channel.
        (Flyway, flyway, "1 2:applied:1:fix", "is named fix, but the channel's is V2__b"),
        (Flyway, flyway, "1 2:applied:1:b:V2__fix.sql", "is named V2__fix.sql, but"),
        (Flyway, flyway, "1 2:applied:1:b:old/V02__b.sql", "[1, 2]"),
        (Flyway, flyway, "1 2:applied:78787420:fix:V2__fix.sql", "[1, 2]"),
        (Flyway, from_b2, "2:applied:1:b:V2__b.sql", "[1]"),
        (Sqlx, numbered, "1 2:applied::fix", "is named fix, but the channel's is 2_b"),
        (Sqlx, "1_a 2_b 3_c / 2_all 2", "2:applied::all", "[1, 2]"),
        (Sqlx, "2_all 3_c", "1:applied::a 2:applied::b", "[1]"),
        (Supabase, numbered, "1:applied::fix", "is named fix, but the channel's is 1_a"),
    ];
    for (layout, channel, history, expected) in cases {
        let (versions, baseline) = channel.split_once(" / ").unwrap_or((channel, ""));
        let parse = |name| migration(layout, Kind::Version, name);
        let versions: Vec<Migration> = versions.split(' ').map(parse).collect();
        let baseline = baseline.split_once(' ').map(|(name, count)| Baseline {
            migration: parse(name),
            versions: (1..=count.parse::<u32>().unwrap()).collect(),
        });
        let found = applied::versions(layout, &rows(history), &versions, baseline.as_ref());
        check(found, expected, &format!("{layout}, {channel}: {history}"));
    }
}

#[test]
fn a_drizzle_row_is_matched_by_its_hash_or_its_time() {
    let journal =
        r#"{"entries": [{"tag": "a", "when": 10}, {"tag": "b", "when": 20}, {"tag": "c", "when": 20}]}"#;
    let files = [
        ("meta/_journal.json", journal),
        ("a.sql", "SELECT 1;"),
        ("b.sql", "SELECT 2;"),
        ("c.sql", "SELECT 3;"),
    ];
    let versions = read(&files).unwrap().versions;
    let c = history::drizzle_hash(&versions[2]);
    let cases = [
        (format!("10 20:applied:{c}"), "[1, 3]"),
        (format!("10 20 20:applied:{c}"), "[1, 2, 3]"),
        (format!("10 99:applied:{c}"), "[1, 3]"),
        // A single row that was added by hand also marks all earlier files as applied. Drizzle behaves the same way.
        (format!("20:applied:{c}"), "[1, 2, 3]"),
        ("10 99".to_owned(), "it has 99, which"),
        // Two processes recorded the same files. The duplicate row for c must not be matched to b, although b has the
        // same time.
        (format!("10 10 20:applied:{c} 20:applied:{c}"), "[1, 3]"),
        // Drizzle ran c again after c was given a later time.
        (format!("10 15:applied:{c} 20:applied:{c}"), "[1, 3]"),
    ];
    for (history, expected) in cases {
        let found = applied::versions(Layout::Drizzle, &rows(&history), &versions, None);
        check(found, expected, &history);
    }
}

#[test]
fn a_repeatable_file_counts_as_run_if_its_last_row_has_the_current_checksum() {
    let view = migration(Layout::Flyway, Kind::Repeatable, "R__view");
    // The CRC-32 of "SELECT 1;".
    let same = "view:repeatable:78787420";
    for (history, expected) in [
        (same.to_owned(), true),
        (format!("{same} 2:undone"), false),
        (format!("{same} view:repeatable:1"), false),
        ("other:repeatable:78787420".to_owned(), false),
    ] {
        assert_eq!(applied::has_repeatable(&rows(&history), &view), expected, "{history}");
    }
}

/// Plans a push of the folder `now` to a channel that already has the versions in `pushed`. Formats the plan as
/// `baseline = replaced versions + versions`.
fn squashed(pushed: &str, now: &Folder, is_asked: bool) -> Result<String, reeve_schema::Error> {
    let checksum = file("", "SELECT 1;").checksum();
    let stored = |name| Stored { name, checksum: &checksum };
    let versions: Vec<Stored<'_>> = pushed.split_whitespace().map(stored).collect();
    let plan = squash::plan(now, &versions, None, &[], is_asked)?;
    Ok(plan.map_or_else(String::new, |plan| {
        let versions: Vec<&str> = plan.versions.iter().map(|one| one.name.as_str()).collect();
        format!("{} = {} + {}", plan.baseline.name, plan.stands_for.join(" "), versions.join(" "))
    }))
}

#[test]
fn a_flyway_baseline_replaces_the_versions_up_to_its_version_number() {
    let paths = ["V1__a.sql", "V2__b.sql", "V3__c.sql", "B3__all.sql", "V4__d.sql"];
    let folder = read(&paths.map(|path| (path, "SELECT 1;"))).unwrap();
    for (pushed, expected) in [
        ("", ""),
        ("B3__all", ""),
        ("structure", ""),
        ("V1__a V2__b", "B3__all = V1__a V2__b V3__c + V1__a V2__b V3__c V4__d"),
        ("B2__old V3__c V5__e", "B3__all = B2__old V3__c + V3__c V4__d"),
    ] {
        assert_eq!(squashed(pushed, &folder, false).unwrap(), expected, "{pushed}");
    }
    let broken = read(&[("V1__a.sql", "SELECT '"), ("B1__all.sql", "SELECT 1;")]).unwrap();
    assert_refused(squashed("V1__a", &broken, false), "V1__a.sql");
}

#[test]
fn a_squash_replaces_the_oldest_versions_that_the_folder_lacks() {
    let files: Files<'_> = &[("0_all/migration.sql", "SELECT 0;"), ("3_c/migration.sql", "SELECT 1;")];
    let folder = read(files).unwrap();
    assert_eq!(squashed("1_a 3_c", &folder, false).unwrap(), "");
    // The folder lacks both 2_b and 4_d. 2_b was merged late and counts as squashed. 4_d is newer than the folder's
    // files, so it is not squashed.
    assert_eq!(squashed("1_a 3_c 2_b 4_d", &folder, true).unwrap(), "0_all = 1_a 2_b + 3_c");
    assert_eq!(squashed("0_all 1_a", &folder, true).unwrap(), "0_all = 0_all 1_a + 3_c");
    assert_refused(squashed("3_c", &folder, true), "squashes nothing");
    assert_refused(squashed("3_c 4_d", &read(&files[1..]).unwrap(), true), "squashes nothing");
}

#[test]
fn numbered_files_run_after_a_dump() {
    let read_as_dump = |paths: &[&str]| {
        let files: Vec<_> = paths.iter().map(|path| (*path, "SELECT 1;")).collect();
        let options = reeve_schema::Options { layout: Some(Layout::Dump), ..Default::default() };
        Folder::read(crate::folder_with(&files).path(), &options)
    };
    let folder = read_as_dump(&["10_b.sql", "2_a.up.sql", "2_a.down.sql", "structure.sql"]).unwrap();
    assert_eq!(names(&folder.versions), ["structure", "2_a", "10_b"]);
    assert!(folder.layout == Layout::Dump && folder.versions[1].has_down);
    assert_eq!(names(&read_as_dump(&["1_all.sql", "2_a.sql"]).unwrap().versions), ["1_all", "2_a"]);
    assert_refused(read_as_dump(&["a.sql", "b.sql"]), "one file without a number");
}

#[test]
fn a_history_is_compared_with_the_ledger() {
    use Layout::*;
    let (numbered, flyway) = ("1_a 2_b 3_c", "V1__a V2__b V3__c");
    // Each case has the layout, the channel's versions, those in the ledger, the history rows and the differences.
    let cases: [(Layout, &str, &[u32], &str, &str); 20] = [
        (Prisma, "a b c", &[1], "a b unpushed", "{2: Found}"),
        (Prisma, "a b c", &[1], "a b:failed", "{2: Failed}"),
        (Prisma, "a b c", &[1], "a x:failed", "{}"),
        (GolangMigrate, numbered, &[1, 2, 3], "4:failed", "{} 4 keeps 3"),
        (Prisma, "a b c", &[1, 2, 3], "a c", "{2: Unlisted}"),
        (Prisma, "a b c", &[1, 2, 3], "a", "{2: RolledBack, 3: RolledBack}"),
        (Sqlx, "1_a 3_c 2_b", &[1, 2, 3], "1 2", "{2: RolledBack}"),
        (Sqlx, numbered, &[1], "1:applied:00 2:applied:00", "{2: OtherFile}"),
        (Supabase, numbered, &[1], "1 2:applied::fix", "{2: OtherFile}"),
        (Goose, numbered, &[1, 2], "1 2 2:undone 3 3:undone", "{2: RolledBack}"),
        (GolangMigrate, numbered, &[1], "3:baseline", "{2: Found, 3: Found} keeps 1"),
        (GolangMigrate, numbered, &[1], "3:failed", "{2: Found, 3: Failed} keeps 1"),
        (GolangMigrate, numbered, &[1, 3], "3:baseline", "{}"),
        (GolangMigrate, numbered, &[1, 2, 3], "2:baseline", "{3: RolledBack}"),
        (GolangMigrate, numbered, &[1, 2, 3], "4:baseline", "{} keeps 3"),
        (Flyway, flyway, &[1], "1:baseline 02.0", "{2: Found}"),
        (Flyway, flyway, &[1], "2.5:baseline:::B2.5__all.sql", "{}"),
        (Flyway, flyway, &[1, 2], "1:deleted 2", "{}"),
        (Atlas, numbered, &[1, 2], "2:baseline 3", "{3: Found}"),
        (Hasura, numbered, &[1, 2], "1", "{} keeps 1"),
    ];
    for (layout, channel, ledger, history, expected) in cases {
        let versions: Vec<Migration> =
            channel.split(' ').map(|name| migration(layout, Kind::Version, name)).collect();
        let ledger = std::collections::BTreeSet::from_iter(ledger.iter().copied());
        let found = comparison::compare(layout, None, &rows(history), &versions, None, &ledger);
        let mut words = vec![format!("{:?}", found.differences)];
        words.extend(found.other_failure);
        words.extend(found.irreversible.iter().map(|number| format!("keeps {number}")));
        assert_eq!(words.join(" "), expected, "{layout}: {history}");
    }
}
