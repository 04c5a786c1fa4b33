//! Exports the audit log, verifies it offline, and shows that one changed byte is detected.

use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::commands::audit::{export, verify};
use crate::commands::demo::Demo;
use crate::commands::demo::report::say;

impl Demo {
    pub(crate) async fn chain(&mut self) -> Result<()> {
        self.show.stage("The audit log: export it, verify it offline, and detect a changed byte");
        let file = self.fleet.dir().join("audit.jsonl");
        export::file(self.fleet.api(), &file).await.context("exporting")?;
        let summary = verify::file(&file, None).context("verifying the export")?;
        let message = format!("{} in {} chains, intact", summary.records, summary.shards);
        self.show.row("audit records verified offline", message);

        flip_one_byte(&file)?;
        match verify::file(&file, None) {
            Ok(_) => bail!("a flipped byte was not noticed"),
            Err(found) => say(format!("{found:#}")),
        }
        self.show.row("one byte flipped", "found");
        Ok(())
    }
}

/// Replaces a digit in the middle of the file with another digit, so that the changed record still parses.
fn flip_one_byte(file: &Path) -> Result<()> {
    let mut bytes = std::fs::read(file)?;
    let middle = bytes.len() / 2;
    let at = (middle..bytes.len()).find(|at| bytes[*at].is_ascii_digit());
    let at = at.context("the second half of the export has no digit to change")?;
    bytes[at] = if bytes[at] == b'0' { b'1' } else { b'0' };
    std::fs::write(file, bytes)?;
    Ok(())
}
