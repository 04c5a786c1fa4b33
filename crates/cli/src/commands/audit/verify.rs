//! Verifies an audit export offline.
//!
//! A shard is the audit log of one tenant, or of the fleet. Its records form a hash chain, and its head identifies the
//! last record. An export has the records of each shard, followed by the head of each shard. Every shard appears once,
//! sorted by name, and the file contains nothing else.
//!
//! ```text
//! shard a: 1, 2, …   shard b: 1, 2, …   then head a, head b
//! ```

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use reeve_audit::checkpoint::Checkpoint;
use reeve_audit::line::Line;
use reeve_domain::audit::{ChainBreak, Head, Verifier};

use super::Summary;

/// Why an export failed verification, and at which line.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The file cannot be read.
    #[error("reading {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// A line is malformed or out of place.
    #[error("line {line}, after {after}: {why}")]
    Line {
        line: u64,
        /// The last valid item, for example "shard fleet record 7".
        after: String,
        why: String,
    },
    /// The chain is broken.
    #[error("line {line}: {broken}")]
    Chain { line: u64, broken: ChainBreak },
    /// The auditor's checkpoint has a chain head that is missing from the export.
    #[error("shard {shard} {why}")]
    Checkpoint { shard: String, why: String },
}

/// Verifies every byte of an export. `own` is the auditor's copy of a checkpoint. If it is given, the export must also
/// contain each head that the checkpoint signs.
pub fn file(path: &Path, own: Option<&Checkpoint>) -> Result<Summary, VerifyError> {
    let opened = File::open(path).map_err(|source| unread(path, source))?;
    lines(BufReader::new(opened), path, own)
}

pub(super) fn lines(
    mut reader: impl BufRead,
    path: &Path,
    own: Option<&Checkpoint>,
) -> Result<Summary, VerifyError> {
    let mut check = ExportVerifier { own, ..ExportVerifier::default() };
    let mut bytes = Vec::new();
    while reader.read_until(b'\n', &mut bytes).map_err(|source| unread(path, source))? > 0 {
        check.line += 1;
        check.take(&bytes)?;
        bytes.clear();
    }
    check.finish()
}

fn unread(path: &Path, source: io::Error) -> VerifyError {
    VerifyError::Read { path: path.to_owned(), source }
}

#[derive(Default)]
struct ExportVerifier<'a> {
    own: Option<&'a Checkpoint>,
    line: u64,
    records: u64,
    /// The shard that is being read.
    current: Option<(String, Verifier)>,
    /// Shards whose records have been read, but not yet compared with the shard's chain head.
    read: VecDeque<(String, Verifier)>,
    heads: Vec<(String, Head)>,
}

impl ExportVerifier<'_> {
    fn take(&mut self, bytes: &[u8]) -> Result<(), VerifyError> {
        let Some((b'\n', text)) = bytes.split_last() else {
            return Err(self.odd("the line is truncated"));
        };
        let text = std::str::from_utf8(text).map_err(|_| self.odd("it is not text"))?;
        match Line::parse(text).map_err(|why| self.odd(why))? {
            Line::Record(record) if self.heads.is_empty() => {
                self.enter(&record.shard)?;
                let line = self.line;
                let (_, verifier) =
                    self.current.get_or_insert_with(|| (record.shard.clone(), Verifier::new(&record.shard)));
                verifier.check(&record).map_err(|broken| VerifyError::Chain { line, broken })?;
                self.records += 1;
                match self.own.and_then(|own| own.shards.get(&record.shard)) {
                    Some(signed) if signed.sequence == record.sequence && signed.chain.0 != record.chain => {
                        let why = format!(
                            "was rewritten or forked: record {} differs from the checkpoint",
                            signed.sequence
                        );
                        Err(VerifyError::Checkpoint { shard: record.shard, why })
                    }
                    _ => Ok(()),
                }
            }
            Line::Record(_) => Err(self.odd("a record follows the shard heads")),
            Line::Head { shard, head } => self.compare(shard, head),
        }
    }

    /// Switches to a record's shard. Shards must be sorted by name, and each shard's records must be contiguous.
    fn enter(&mut self, shard: &str) -> Result<(), VerifyError> {
        match &self.current {
            Some((current, _)) if current == shard => return Ok(()),
            Some((current, _)) if current.as_str() > shard => {
                return Err(self.odd(format!("shard {shard} is out of order")));
            }
            _ => {}
        }
        self.read.extend(self.current.take());
        Ok(())
    }

    fn compare(&mut self, shard: String, head: Head) -> Result<(), VerifyError> {
        self.read.extend(self.current.take());
        let Some((expected, verifier)) = self.read.pop_front() else {
            return Err(self.odd(format!("shard {shard} has a chain head but no records")));
        };
        if expected != shard {
            return Err(self
                .odd(format!("found the head of shard {shard} where the head of {expected} was expected")));
        }
        let line = self.line;
        verifier.finish(&head).map_err(|broken| VerifyError::Chain { line, broken })?;
        self.heads.push((shard, head));
        Ok(())
    }

    fn finish(mut self) -> Result<Summary, VerifyError> {
        self.read.extend(self.current.take());
        self.line += 1;
        if let Some((shard, verifier)) = self.read.front() {
            let last = verifier.head().sequence;
            return Err(self
                .odd(format!("the file ends before the head of shard {shard} (its last record is {last})")));
        }
        if self.heads.is_empty() {
            return Err(self.odd("the file is empty"));
        }
        for (shard, signed) in self.own.iter().flat_map(|own| &own.shards) {
            let why = match self.heads.binary_search_by(|(name, _)| name.cmp(shard)) {
                Ok(at) if self.heads[at].1.sequence >= signed.sequence => continue,
                Ok(at) => {
                    format!("ends at record {}, before record {}", self.heads[at].1.sequence, signed.sequence)
                }
                Err(_) => "is missing".to_owned(),
            };
            let why =
                format!("{why}: the end of the log was cut off, or the export is older than the checkpoint");
            return Err(VerifyError::Checkpoint { shard: shard.clone(), why });
        }
        Ok(Summary { shards: self.heads.len(), records: self.records, heads: self.heads })
    }

    fn odd(&self, why: impl Into<String>) -> VerifyError {
        let after = match (&self.current, self.heads.last()) {
            (Some((shard, verifier)), _) => format!("shard {shard} record {}", verifier.head().sequence),
            (None, Some((shard, _))) => format!("the head of shard {shard}"),
            (None, None) => "the start of the file".to_owned(),
        };
        VerifyError::Line { line: self.line, after, why: why.into() }
    }
}
