//! Writes the plots of a stored summary as SVG files.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use reeve_bench::plot::{Plot, StoredResults, all, markdown};

use crate::say;

/// The name of the file that holds the per-round values of each row. It is in the same folder as the summary.
pub const ROUNDS: &str = "rounds.json";

/// Draws the plots of a summary. If a plot cannot be drawn, for example because a row is missing, prints the reason
/// and removes the plot's old file.
pub fn run(summary: &Path, to: &Path) -> Result<()> {
    let seen = read(summary)?;
    let at = || format!("writing plots to {}", to.display());
    std::fs::create_dir_all(to).with_context(at)?;
    let plots = all(&seen);
    for Plot { name, drawn, .. } in &plots {
        let file = to.join(format!("{name}.svg"));
        match drawn {
            Ok(svg) => std::fs::write(&file, svg).with_context(at)?,
            Err(why) => {
                say(&format!("{name}.svg was skipped: {why:#}"));
                absent(std::fs::remove_file(&file)).with_context(at)?;
            }
        }
    }
    std::fs::write(to.join("plots.md"), markdown(&plots)).with_context(at)?;
    let drawn = plots.iter().filter(|plot| plot.drawn.is_ok()).count();
    say(&format!("{drawn} of {} plots are in {}", plots.len(), to.display()));
    Ok(())
}

fn read(summary: &Path) -> Result<StoredResults> {
    let at = |file: &Path| format!("reading {}", file.display());
    let text = std::fs::read_to_string(summary).with_context(|| at(summary))?;
    let beside = summary.with_file_name(ROUNDS);
    let rounds = absent(std::fs::read_to_string(&beside)).with_context(|| at(&beside))?;
    if rounds.is_none() {
        say(&format!("there is no {}", beside.display()));
    }
    StoredResults::parse(&text, rounds.as_deref())
}

/// Maps a missing file to `None`.
fn absent<T>(found: std::io::Result<T>) -> std::io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
