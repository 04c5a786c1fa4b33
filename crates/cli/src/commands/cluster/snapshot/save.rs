//! `reeve cluster snapshot save`: writes the registry's state and audit log to one encrypted file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use reeve_client::v1;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::restore::must_be_new;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, bytes, pairs};
use crate::session::Session;

/// The maximum number of download attempts.
/// A retry can use another node, which helps if a node has died or has a gap in its archive.
const ATTEMPTS_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(500);
/// The size of a snapshot's last block. The block's kind, length and checksum take 9 bytes. The other 32 bytes are the
/// SHA-256 of everything before the block.
const SUM_BLOCK_BYTES: u64 = 9 + 32;

/// Save the registry and its audit log to one encrypted file
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster snapshot save hospital.snapshot\n  reeve cluster snapshot save hospital.snapshot --nodes n2.example:7400 -o json\n\nThe file cannot be decrypted without root.key. Keep both, in separate places."
)]
pub struct Save {
    /// The file to write; it must not exist yet
    ///
    /// The file appears only when the download is complete.
    file: PathBuf,
}

#[derive(Serialize)]
struct SaveResult {
    file: PathBuf,
    cluster: String,
    cluster_id: String,
    revision: u64,
    tenants: u64,
    changes: u64,
    node_id: u64,
    bytes: u64,
    sha256: String,
}

impl Show for SaveResult {
    fn page(&self) -> Page {
        pairs([
            ("file", self.file.display().to_string()),
            ("cluster", format!("{} ({})", self.cluster, self.cluster_id)),
            ("revision", self.revision.to_string()),
            ("tenants", self.tenants.to_string()),
            ("changes", self.changes.to_string()),
            ("from node", self.node_id.to_string()),
            ("size", bytes(self.bytes)),
            ("sha256", self.sha256.clone()),
        ])
    }
}

pub async fn run(args: Save, session: &Session) -> Result<(), Failure> {
    must_be_new(&args.file)?;
    let mut part = args.file.as_os_str().to_owned();
    part.push(format!(".{}.part", std::process::id()));
    let part = PathBuf::from(part);
    let mut attempt = 1;
    let saved = loop {
        match receive(&part, &args.file, session).await {
            Err(failure) if failure.exit == Exit::Unavailable && attempt < ATTEMPTS_MAX => {
                session.print_note(&format!("{}; trying again", failure.what));
                attempt += 1;
                tokio::time::sleep(failure.pause.unwrap_or(PAUSE)).await;
            }
            ended => break ended,
        }
    };
    if saved.is_err() {
        // Report the download's error, even if the cleanup fails too.
        let _ = fs::remove_file(&part);
    }
    session.print(&saved?)
}

async fn receive(part: &Path, file: &Path, session: &Session) -> Result<SaveResult, Failure> {
    let wrote =
        |error: io::Error| Failure::error(format!("{} was not written", file.display()), error.to_string());
    let cut = |why: &str| Failure::new(Exit::Unavailable, "the snapshot is incomplete", why);
    let request = session.ask(v1::SaveSnapshotRequest {});
    let mut stream = session.api()?.cluster().save_snapshot(request).await?.into_inner();
    let first = stream.message().await?.and_then(|first| first.about);
    let about = first.ok_or_else(|| cut("the node sent no snapshot header"))?;

    let bar = bar(about.changes, session);
    let mut to = OpenOptions::new();
    let mut to = to.write(true).create(true).truncate(true).mode(0o600).open(part).map_err(wrote)?;
    let mut sum = Vec::new();
    while let Some(piece) = stream.message().await? {
        to.write_all(&piece.data).map_err(wrote)?;
        bar.set_position(piece.saved_changes);
        sum = piece.sha256;
    }
    bar.finish_and_clear();
    if sum.is_empty() {
        return Err(cut("the node stopped sending before the end of the snapshot"));
    }
    to.sync_all().map_err(wrote)?;
    let length = to.metadata().map_err(wrote)?.len();
    if read_back(part, length).map_err(wrote)? != sum {
        let why = "its checksum differs from the node's; it was corrupted on disk or in transit";
        return Err(Failure::error(format!("{} was not written", file.display()), why));
    }
    reeve_storage::files::rename(part, file).map_err(wrote)?;
    Ok(SaveResult {
        file: file.to_owned(),
        cluster: about.cluster,
        cluster_id: about.cluster_id,
        revision: about.revision,
        tenants: about.tenants,
        changes: about.changes,
        node_id: about.node_id,
        bytes: length,
        sha256: hex::encode(sum),
    })
}

/// Reads the file back, and returns the hash of everything before its last block.
fn read_back(path: &Path, length: u64) -> io::Result<Vec<u8>> {
    let mut sum = Sha256::new();
    let mut body = BufReader::new(File::open(path)?).take(length.saturating_sub(SUM_BLOCK_BYTES));
    while let block @ [_, ..] = body.fill_buf()? {
        sum.update(block);
        let length = block.len();
        body.consume(length);
    }
    Ok(sum.finalize().to_vec())
}

fn bar(changes: u64, session: &Session) -> ProgressBar {
    if !session.is_watched() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} changes  {elapsed}");
    let bar = ProgressBar::new(changes);
    match style {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
