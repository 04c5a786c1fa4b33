//! `reeve audit`: follows, exports and verifies the audit log.

pub mod export;
mod line;
mod search;
mod tail;
#[cfg(test)]
mod tests;
pub mod verify;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reeve_domain::audit::Head;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{self, Page, Show};
use crate::session::Session;

/// What an export holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub shards: usize,
    pub records: u64,
    /// In the order of the shards' names. Keep them elsewhere: nobody can make another chain that ends in them.
    pub heads: Vec<(String, Head)>,
}

#[derive(Debug, Args)]
pub struct Audit {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Search(search::Args),
    Tail(tail::Args),
    Export(ExportArgs),
    Verify(VerifyArgs),
}

/// Export the complete audit log to a file
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve audit export audit.jsonl\n  reeve audit export audit.jsonl -o json"
)]
struct ExportArgs {
    /// The file to write; it appears only when complete
    file: PathBuf,
}

/// Verify the records and hash chains of an export, offline
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve audit verify audit.jsonl\n  reeve audit verify audit.jsonl -o json\n\nNeeds no registry. Compare each shard's head (its last hash) with a copy that you keep elsewhere."
)]
struct VerifyArgs {
    /// A file that `reeve audit export` wrote
    file: PathBuf,
}

pub async fn run(audit: Audit, session: &Session) -> Result<(), Failure> {
    match audit.verb {
        Verb::Search(args) => search::run(args, session).await,
        Verb::Tail(args) => tail::run(args, session).await,
        Verb::Export(args) => {
            let summary = export::file(session.api()?, &args.file).await?;
            session.say(&format!("wrote {}", args.file.display()));
            session.print(&SummaryOutput::from(&summary))
        }
        Verb::Verify(args) => {
            let summary = verify::file(&args.file).map_err(|e| {
                Failure::error(
                    format!("{} failed verification", args.file.display()),
                    e.to_string(),
                )
                .fix("keep the file as evidence, export again from another node, and compare")
            })?;
            session.say(&format!("{} is intact", args.file.display()));
            session.print(&SummaryOutput::from(&summary))
        }
    }
}

#[derive(Serialize)]
struct SummaryOutput {
    records: u64,
    shards: Vec<Shard>,
}

#[derive(Serialize)]
struct Shard {
    shard: String,
    records: u64,
    head: String,
}

impl From<&Summary> for SummaryOutput {
    fn from(summary: &Summary) -> SummaryOutput {
        let shard = |(name, head): &(String, Head)| Shard {
            shard: name.clone(),
            records: head.sequence,
            head: hex::encode(head.chain),
        };
        SummaryOutput {
            records: summary.records,
            shards: summary.heads.iter().map(shard).collect(),
        }
    }
}

impl Show for SummaryOutput {
    fn page(&self) -> Page {
        let row = |shard: &Shard| vec![shard.shard.clone(), shard.records.to_string(), shard.head.clone()];
        output::table(["SHARD", "RECORDS", "HEAD"], self.shards.iter().map(row))
    }
}
