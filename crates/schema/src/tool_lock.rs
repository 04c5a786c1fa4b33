//! How each migration tool keeps two of its processes from migrating one database at the same time.

use std::collections::BTreeSet;

use flate2::Crc;

use crate::setup::quoted;
use crate::{Layout, Setup};

const PRISMA: i64 = 72_707_369;
/// "Flyway" in ASCII.
const FLYWAY_BASE: i64 = 0x466C_7977_6179;
const SQLX_FACTOR: i64 = 0x3D32_AD9E;
const GOLANG_MIGRATE_FACTOR: u32 = 1_486_364_155;
const ATLAS_NAME: &str = "atlas_migrate_execute";
/// The default of goose's optional session lock, in older and in newer releases.
const GOOSE: [i64; 2] = [5_887_940_537_704_921_958, 4_097_083_626];

/// The keys of the advisory locks that the channel's tool may take in `database`. A session's lock and a transaction's
/// lock on the same key exclude each other, so it does not matter which of them the tool takes.
pub fn keys(setup: &Setup, database: &str) -> BTreeSet<i64> {
    setup.each_history().flat_map(|(_, own)| keys_of_history(&own, database)).collect()
}

fn keys_of_history(setup: &Setup, database: &str) -> Vec<i64> {
    let (schema, table) = setup.history_names().unwrap_or_default();
    match setup.layout {
        Layout::Prisma => vec![PRISMA],
        Layout::Flyway => {
            vec![FLYWAY_BASE + i64::from(java_hash(&format!("{}.{}", quoted(schema), quoted(table))))]
        }
        Layout::Sqlx => vec![SQLX_FACTOR * i64::from(crc32(database))],
        // Given a URL, golang-migrate takes its path, with the slash, for the database's name.
        Layout::GolangMigrate => ["", "/"]
            .map(|slash| crc32(&format!("{schema}\0{table}\0{slash}{database}")))
            .map(|sum| i64::from(sum.wrapping_mul(GOLANG_MIGRATE_FACTOR)))
            .into(),
        Layout::Atlas => vec![i64::from(fnv32(ATLAS_NAME))],
        Layout::Goose => GOOSE.into(),
        Layout::Dbmate
        | Layout::Drizzle
        | Layout::Diesel
        | Layout::Supabase
        | Layout::Hasura
        | Layout::Numbered
        | Layout::Dump
        | Layout::Manifest => Vec::new(),
    }
}

/// Whether the tool by default takes no lock, so that only a lock on its history table makes it wait.
pub fn needs_table_lock(layout: Layout) -> bool {
    matches!(layout, Layout::Dbmate | Layout::Drizzle | Layout::Diesel | Layout::Supabase | Layout::Goose)
}

/// Whether the tool waits for its lock inside a statement. The other tools poll.
pub fn waits_in_a_statement(layout: Layout) -> bool {
    matches!(layout, Layout::Prisma | Layout::Sqlx | Layout::GolangMigrate)
}

/// Java's `String.hashCode`.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

fn crc32(text: &str) -> u32 {
    let mut crc = Crc::new();
    crc.update(text.as_bytes());
    crc.sum()
}

/// The 32-bit FNV-1 hash.
fn fnv32(text: &str) -> u32 {
    text.bytes().fold(0x811C_9DC5, |hash: u32, byte| hash.wrapping_mul(0x0100_0193) ^ u32::from(byte))
}
