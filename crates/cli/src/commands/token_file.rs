//! Writes a join token or an enrollment token to the file that `--out` names.

use std::io;
use std::path::Path;

use reeve_client::JoinToken;

use crate::failure::Failure;
use crate::files;

/// Fails if `file` holds anything but a token. Call it before the token is created.
pub(super) fn check(file: &Path) -> Result<(), Failure> {
    let is_token = |content: &[u8]| JoinToken::parse(String::from_utf8_lossy(content).trim()).is_ok();
    files::ensure_replaceable(file, "a join token", is_token).map_err(|error| not_written(file, &error))
}

pub(super) fn write(file: &Path, token: &str) -> Result<(), Failure> {
    files::write_secret(file, format!("{token}\n")).map_err(|error| not_written(file, &error))
}

fn not_written(file: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("{} was not written", file.display()), error.to_string())
}
