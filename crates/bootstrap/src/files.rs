//! Writes a text file with a given mode, and keeps keys out of Git and Docker images.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result};

/// Patterns that match every file that contains a private key. Git and Docker interpret them in the same way.
const KEY_PATTERNS: [&str; 3] = ["**/*.key", "**/*.key.pem", "**/bootstrap.json"];

/// Adds the key patterns to this folder's `.gitignore` and `.dockerignore`. Existing lines are kept.
pub fn ignore_keys(dir: &Path) -> Result<()> {
    for path in [".gitignore", ".dockerignore"].map(|name| dir.join(name)) {
        let at = || format!("writing {}", path.display());
        let known = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
        let missing = KEY_PATTERNS.iter().filter(|pattern| !known.lines().any(|line| line == **pattern));
        let missing: Vec<&str> = missing.copied().collect();
        if missing.is_empty() {
            continue;
        }
        let gap = if known.is_empty() { "" } else { "\n" };
        fs::create_dir_all(dir).with_context(at)?;
        let mut file = OpenOptions::new().append(true).create(true).open(&path).with_context(at)?;
        writeln!(file, "{gap}# Reeve's private keys\n{}", missing.join("\n")).with_context(at)?;
    }
    Ok(())
}

/// Writes a world-readable file, and creates its folder.
pub fn write(path: &Path, text: &str) -> Result<()> {
    write_mode(path, text, 0o644)
}

/// Writes a file that only its owner may read, and creates its folder.
pub fn write_secret(path: &Path, text: &str) -> Result<()> {
    write_mode(path, text, 0o600)
}

fn write_mode(path: &Path, text: &str, mode: u32) -> Result<()> {
    let at = || format!("writing {}", path.display());
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(at)?;
    }
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path).with_context(at)?;
    file.set_permissions(fs::Permissions::from_mode(mode)).with_context(at)?;
    file.write_all(text.as_bytes()).with_context(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_patterns_are_added_only_once_and_existing_lines_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        write(&dir.path().join(".gitignore"), "target").unwrap();
        for _ in 0..2 {
            ignore_keys(dir.path()).unwrap();
            assert_eq!(read(".gitignore"), format!("target\n{}", read(".dockerignore")));
            assert_eq!(read(".dockerignore").matches("\n**/*.key\n").count(), 1);
        }
    }
}
