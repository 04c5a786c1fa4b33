//! The values that go into each tool's history table.

use std::time::Duration;

use reeve_schema::{Kind, Layout, Migration, Setup, history, tool_lock};

use crate::{file, read};

const TOOK: Duration = Duration::from_millis(7);

#[test]
fn a_history_row_has_the_values_and_checksum_that_its_tool_expects() {
    // The checksums are the published test vectors for "abc" (SHA-2) and "123456789" (CRC-32, 0xCBF43926).
    for (layout, kind, name, text, expected) in [
        (
            Layout::Prisma,
            Kind::Version,
            "1_it's",
            "abc",
            "'ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad', '1_it''s'",
        ),
        (
            Layout::Sqlx,
            Kind::Version,
            "007_it's_a\\",
            "abc",
            "(7, 'it''s a\\', true, '\\xcb00753f45a35e8bb5a03d699ac65007272c32ab0eded163",
        ),
        (
            Layout::Flyway,
            Kind::Version,
            "V01_2__a_b",
            "\u{feff}123\r\n456\n789\r",
            "'01.2', 'a b', 'SQL', 'sub/it''s.sql', -873187034,",
        ),
        (Layout::Flyway, Kind::Repeatable, "R__a", "", "NULL, 'a', 'SQL', 'sub/it''s.sql', 0,"),
        (Layout::Flyway, Kind::Version, "B3__a", "", "'3', 'a', 'SQL_BASELINE'"),
        (Layout::GolangMigrate, Kind::Version, "000007_a", "", "SELECT 7, false WHERE NOT EXISTS"),
        (Layout::Dbmate, Kind::Version, "007_a", "-- migrate:up", "VALUES ('007')"),
        (Layout::Goose, Kind::Version, "007_a", "-- +goose Up", "VALUES (7, true)"),
    ] {
        let migration =
            Migration::parse(layout, kind, name.to_owned(), file("sub/it's.sql", text), None).unwrap();
        let record = history::record(&layout.into(), &migration, TOOK).unwrap();
        assert!(record.contains(expected), "{record}");
        let table = format!("public.{} ", layout.history_table().unwrap());
        assert!(record.contains(&table) && history::create_table(&layout.into()).unwrap().contains(&table));
    }
}

#[test]
fn golang_migrate_version_is_lowered_only_by_a_rollback_of_that_version() {
    let folder = read(&[("1_a.up.sql", "SELECT 1;"), ("2_b.up.sql", "SELECT 2;")]).unwrap();
    let (setup, first) = (Layout::GolangMigrate.into(), &folder.versions[0]);
    let record = history::record(&setup, first, TOOK).unwrap();
    assert!(record.contains("WHERE version <= 1 OR dirty;"), "{record}");
    assert_eq!(
        history::remove(&setup, &folder.versions[1], Some(first)).unwrap(),
        format!("DELETE FROM public.schema_migrations WHERE version <= 2; {record}")
    );
}

#[test]
fn a_conf_file_does_not_change_the_flyway_checksum() {
    let folder =
        read(&[("V1__a.sql", "123456789"), ("V1__a.sql.conf", "executeInTransaction=false")]).unwrap();
    assert!(
        history::record(&Layout::Flyway.into(), &folder.versions[0], TOOK).unwrap().contains("-873187034")
    );
}

#[test]
fn seeds_and_plain_files_are_not_recorded() {
    for (layout, kind) in [(Layout::Prisma, Kind::Seed), (Layout::Numbered, Kind::Version)] {
        let migration = Migration::parse(layout, kind, "1".to_owned(), file("1.sql", ""), None).unwrap();
        assert_eq!(history::record(&layout.into(), &migration, TOOK), None);
    }
    assert_eq!(history::create_table(&Layout::Dump.into()), None);
}

#[test]
fn the_lock_keys_are_those_that_the_tools_compute() {
    let cases: [(Layout, &[i64]); 6] = [
        (Layout::Prisma, &[72_707_369]),
        (Layout::Flyway, &[77_433_833_903_597]),
        (Layout::Sqlx, &[129_459_944_854_201_112]),
        (Layout::GolangMigrate, &[225_862_557, 1_882_341_449]),
        (Layout::Atlas, &[2_686_470_616]),
        (Layout::Drizzle, &[]),
    ];
    for (layout, expected) in cases {
        assert_eq!(Vec::from_iter(tool_lock::keys(&layout.into(), "clinic")), expected, "{layout}");
    }
    let mut setup = Setup::from(Layout::Flyway);
    setup.histories.insert("audit".to_owned());
    assert_eq!(tool_lock::keys(&setup, "clinic").len(), 2, "each history has its own lock");
}
