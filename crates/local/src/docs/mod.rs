//! Test helpers that check the generated parts of a page in `docs/` against the code, or regenerate those parts.
//!
//! Pages are read at run time, so that editing a page does not cause a recompile.

mod config_keys;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

pub use self::config_keys::check_config_keys;

/// Reads a page, given by its path below `docs/`.
pub fn read(page: &str) -> Result<String> {
    fs::read_to_string(root().join("docs").join(page)).with_context(|| format!("cannot read docs/{page}"))
}

/// Fails if the output of `generate` differs from the page. With `UPDATE=1`, writes that output to the page instead.
pub fn check(page: &str, generate: impl FnOnce(&str) -> Result<String>) -> Result<()> {
    check_file(&format!("docs/{page}"), generate)
}

/// Like `check`, for any file. `file` is its path from the repository's root.
pub fn check_file(file: &str, generate: impl FnOnce(&str) -> Result<String>) -> Result<()> {
    let path = root().join(file);
    // Lock the file, because tests of several crates update different parts of it at the same time.
    let lock = File::open(&path).with_context(|| format!("cannot open {file}"))?;
    lock.lock()?;
    let current = fs::read_to_string(&path).with_context(|| format!("cannot read {file}"))?;
    let expected = generate(&current).with_context(|| file.to_owned())?;
    if current == expected {
        return Ok(());
    }
    if std::env::var_os("UPDATE").is_some() {
        return Ok(fs::write(&path, expected)?);
    }
    let missing = lines_only_in(&expected, &current);
    let extra = lines_only_in(&current, &expected);
    bail!(
        "{file} differs from the code; run this test with UPDATE=1 to rewrite it.\n\
         The code has {missing:#?}\nThe file has {extra:#?}"
    )
}

/// Replaces the rows of the first table under the `##` heading.
///
/// A row whose first cell is already in the table keeps its position. New rows go to the end.
pub fn with_rows(text: &str, heading: &str, rows: impl IntoIterator<Item = String>) -> Result<String> {
    let lines: Vec<&str> = text.lines().collect();
    let title = format!("## {heading}");
    let section = lines.iter().enumerate().skip_while(|(_, line)| **line != title);
    let mut section = section.skip(1).take_while(|(_, line)| !line.starts_with("## "));
    let rule = section.find(|(_, line)| line.starts_with("|---"));
    let (rule, _) = rule.with_context(|| format!("no table under {title:?}"))?;
    let (before, rest) = lines.split_at(rule + 1);
    let (old, after) = rest.split_at(rest.iter().take_while(|line| line.starts_with('|')).count());

    let mut rows: Vec<String> = rows.into_iter().collect();
    rows.sort_by_key(|row| {
        let position = old.iter().position(|old| first_cell(old) == first_cell(row));
        position.unwrap_or(old.len())
    });
    let rows: Vec<&str> = rows.iter().map(String::as_str).collect();
    Ok([before, &rows, after].concat().join("\n") + "\n")
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn first_cell(row: &str) -> Option<&str> {
    row.split('|').nth(1)
}

fn lines_only_in<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    let is_missing = |line: &&str| !other.lines().any(|there| there == *line);
    text.lines().filter(is_missing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_replaced_in_place_and_new_ones_appended() {
        let page = "## Empty\n## Table\n| K | V |\n|---|---|\n| c | 1 |\n| gone | 2 |\n| b | 3 |\n\nText.\n";
        let rows = ["| a | 4 |", "| b | 5 |", "| c | 1 |"].map(str::to_owned);
        assert_eq!(
            with_rows(page, "Table", rows).unwrap(),
            "## Empty\n## Table\n| K | V |\n|---|---|\n| c | 1 |\n| b | 5 |\n| a | 4 |\n\nText.\n"
        );
        assert!(with_rows(page, "Empty", []).is_err());
        assert!(with_rows(page, "Missing", []).is_err());
    }
}
