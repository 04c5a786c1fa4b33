//! Writes a text file with a given mode.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result};

/// Writes a file that everyone may read, making its folder.
pub fn write(path: &Path, text: &str) -> Result<()> {
    write_mode(path, text, 0o644)
}

/// Writes a file that only its owner may read, making its folder.
pub fn write_secret(path: &Path, text: &str) -> Result<()> {
    write_mode(path, text, 0o600)
}

fn write_mode(path: &Path, text: &str, mode: u32) -> Result<()> {
    let at = || format!("writing {}", path.display());
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(at)?;
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(path)
        .with_context(at)?;
    file.set_permissions(fs::Permissions::from_mode(mode))
        .with_context(at)?;
    file.write_all(text.as_bytes()).with_context(at)
}
