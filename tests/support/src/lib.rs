//! Servers and helpers that the tests of several crates share.

pub mod https;
pub mod key_services;
pub mod s3;

use std::fs::OpenOptions;
use std::io::{self, Write};

/// Records the running test as skipped. `make test` prints the list of skipped tests when it finishes.
///
/// With `CI=true` this returns an error instead, because a green run must mean that every test ran.
pub fn skip(why: &str) -> io::Result<()> {
    if std::env::var_os("CI").is_some_and(|value| value == "true") {
        return Err(io::Error::other(format!("CI=true forbids skipping this test: {why}")));
    }
    let line = format!("{}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    print!("skipped: {line}");
    let Some(list) = std::env::var_os("REEVE_NOT_PLAYED") else {
        return Ok(());
    };
    OpenOptions::new().create(true).append(true).open(list)?.write_all(line.as_bytes())
}
