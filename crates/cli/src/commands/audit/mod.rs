//! `reeve audit`: follows, exports and verifies the audit log.

mod checkpoint;
pub mod export;
mod search;
mod tail;
#[cfg(test)]
mod tests;
pub mod verify;
mod verify_command;
mod views;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reeve_domain::audit::Head;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{self, Page, Show};
use crate::session::Session;

/// A summary of an export. A shard is the audit log of one tenant, or of the fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub shards: usize,
    pub records: u64,
    /// The head (the latest hash) of each shard's hash chain, sorted by shard name. Changing any record changes the
    /// head. An auditor who keeps a separate copy of the heads can therefore detect tampering with the export.
    pub heads: Vec<(String, Head)>,
}

#[derive(Debug, Args)]
pub struct Audit {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value exists per run")]
enum Verb {
    Search(search::Args),
    Tail(tail::Args),
    Export(ExportArgs),
    Verify(verify_command::Args),
    /// Show the last signed checkpoint, the audit stores and their last verification
    #[command(after_help = "Examples:\n  reeve audit status")]
    Status,
    /// Print the public key that verifies checkpoints
    #[command(after_help = "Examples:\n  reeve audit key")]
    Key,
    Checkpoint(checkpoint::Create),
    SaveCheckpoint(checkpoint::Save),
    Set(checkpoint::Set),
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

pub async fn run(audit: Audit, session: &Session) -> Result<(), Failure> {
    match audit.verb {
        Verb::Search(args) => search::run(args, session).await,
        Verb::Tail(args) => tail::run(args, session).await,
        Verb::Export(args) => {
            let summary = export::file(session.api()?, &args.file).await?;
            session.print_note(&format!("wrote {}", args.file.display()));
            session.print(&SummaryOutput::from(&summary))
        }
        Verb::Verify(args) => verify_command::run(args, session).await,
        Verb::Status => checkpoint::status(session).await,
        Verb::Key => checkpoint::key(session).await,
        Verb::Checkpoint(args) => checkpoint::create(args, session).await,
        Verb::SaveCheckpoint(args) => checkpoint::save(args, session).await,
        Verb::Set(args) => checkpoint::set(args, session).await,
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
        SummaryOutput { records: summary.records, shards: summary.heads.iter().map(shard).collect() }
    }
}

impl Show for SummaryOutput {
    fn page(&self) -> Page {
        let row = |shard: &Shard| vec![shard.shard.clone(), shard.records.to_string(), shard.head.clone()];
        output::table(["SHARD", "RECORDS", "HEAD"], self.shards.iter().map(row))
    }
}
