//! Tests of the migration folder reader through its public API.

mod applied;
mod dumps;
mod folders;
mod history;
mod lint;
mod properties;
mod refusals;
mod removals;
mod roles;
mod statements;
mod storage;
mod tools;
mod units;

use std::fs;
use std::path::Path;

use reeve_schema::{Error, File, Folder, Kind, Layout, Migration, Options};
use tempfile::TempDir;

/// Paths with their content.
type Files<'a> = &'a [(&'a str, &'a str)];

fn file(path: &str, bytes: impl AsRef<[u8]>) -> File {
    File { path: path.to_owned(), bytes: bytes.as_ref().to_vec() }
}

fn parse(layout: Layout, bytes: impl AsRef<[u8]>) -> Result<Migration, Error> {
    let name = if layout == Layout::Flyway { "V1__a" } else { "1_a" };
    Migration::parse(layout, Kind::Version, name.to_owned(), file("a.sql", bytes), None)
}

fn folder_with(files: Files<'_>) -> TempDir {
    let folder = TempDir::new().expect("a temporary folder");
    // Layout detection searches parent folders for project files, but stops at a `.git`. This keeps the search inside
    // the temporary folder.
    write(&folder.path().join(".git"), "");
    for (path, text) in files {
        write(&folder.path().join(path), text);
    }
    folder
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("a parent")).expect("the folder is created");
    fs::write(path, text).expect("the file is written");
}

fn read(files: Files<'_>) -> Result<Folder, Error> {
    Folder::read(folder_with(files).path(), &Options::default())
}

fn names(migrations: &[Migration]) -> Vec<&str> {
    migrations.iter().map(|migration| migration.name.as_str()).collect()
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, expected: &str) {
    let Err(error) = result else {
        panic!("accepted, but expected: {expected}");
    };
    let message = error.to_string();
    assert!(message.contains(expected), "expected: {expected}\n     got: {message}");
    assert!(message.contains("; ") && !message.contains('\n') && message.chars().count() < 280, "{message}");
}
