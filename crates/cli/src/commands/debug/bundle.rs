//! `reeve debug bundle`: writes the registry's diagnostics to one archive that is safe to share.
//!
//! The bundle contains only the items that this file lists. Nothing is copied in bulk and redacted afterwards, so a
//! new kind of secret elsewhere in Reeve cannot end up in the bundle by accident.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use crate::commands::cluster::check::{self, CheckReport};
use crate::commands::group;
use crate::failure::Failure;
use crate::files;
use crate::output::{self, Page, Show};
use crate::session::Session;

/// The section of the bundle's manifest that lists the omitted data.
const LEFT_OUT: &str = "\
Left out on purpose:
  keys, certificates, tokens, passwords, encrypted secrets
  tenants: their names, domains, databases and credentials (status.json has the number of tenants)
  operations, and the audit log (`reeve audit export` gives it to an auditor)
  the nodes' logs, which are on their machines
The bundle does include the addresses of nodes and of PostgreSQL instances.
";

/// Save the registry's status to one file for support, without keys, secrets or tenant details
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve debug bundle reeve.tar.gz\n  reeve debug bundle reeve.tar.gz && tar -tzf reeve.tar.gz"
)]
pub struct Bundle {
    /// The file to write: a compressed tar archive of JSON files
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, Serialize)]
struct BundleResult {
    file: PathBuf,
    parts: Vec<PartSummary>,
}

/// One part of the bundle. If the part could not be collected, `missing` holds the reason.
#[derive(Debug, Serialize)]
struct PartSummary {
    name: &'static str,
    what: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<String>,
}

impl Show for BundleResult {
    fn page(&self) -> Page {
        let rows = self.parts.iter().map(|part| {
            let what = match &part.missing {
                Some(why) => format!("missing: {why}"),
                None => part.what.to_owned(),
            };
            vec![part.name.to_owned(), what]
        });
        output::table(["PART", "WHAT"], rows).and(self.file.display().to_string())
    }
}

type Part = (&'static str, &'static str, Result<String, Failure>);

pub async fn run(args: Bundle, session: &Session) -> Result<(), Failure> {
    let failed =
        |error: std::io::Error| Failure::error(format!("writing {}", args.file.display()), error.to_string());
    files::ensure_replaceable(&args.file, "a debug bundle", is_bundle).map_err(failed)?;
    let parts = parts(session).await;
    let summaries: Vec<PartSummary> = parts
        .iter()
        .map(|(name, what, content)| PartSummary {
            name,
            what,
            missing: content.as_ref().err().map(Failure::to_string),
        })
        .collect();
    let packed = pack(&summaries, &parts)
        .map_err(|error| Failure::error("the bundle could not be created", error.to_string()))?;
    files::write_secret(&args.file, packed).map_err(failed)?;
    session.print(&BundleResult { file: args.file, parts: summaries })
}

fn is_bundle(content: &[u8]) -> bool {
    let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(content));
    let first = tar.entries().ok().and_then(|mut entries| entries.next()?.ok());
    first.is_some_and(|entry| *entry.path_bytes() == *b"reeve/MANIFEST.txt")
}

/// Collects the bundle's parts. Continues if a part cannot be collected, because a bundle is most needed when
/// something is broken.
async fn parts(session: &Session) -> Vec<Part> {
    let picture = check::fetch_view(session).await;
    let (status, checked) = match &picture {
        Ok(picture) => (
            Ok(crate::commands::cluster::views::Cluster::from(picture).json()),
            Ok(CheckReport::of(picture).json()),
        ),
        Err(failure) => {
            let again = || Failure::error("no node answered", failure.to_string());
            (Err(again()), Err(again()))
        }
    };
    let groups = group::all(session, "").await.map(|groups| groups.json());
    vec![
        ("status.json", "each node's status, and the alarms", status),
        ("check.json", "the results of `reeve cluster check`", checked),
        ("groups.json", "groups of PostgreSQL instances, and their members", groups),
        ("client.json", "this program's version and the nodes it uses", Ok(client(session))),
    ]
}

fn client(session: &Session) -> String {
    let nodes = session.endpoints().map(|(nodes, _)| nodes).unwrap_or_default();
    let summary = serde_json::json!({
        "version": env!("CARGO_PKG_VERSION"),
        "system": std::env::consts::OS,
        "processor": std::env::consts::ARCH,
        "nodes": nodes,
    });
    summary.to_string()
}

fn pack(summaries: &[PartSummary], parts: &[Part]) -> std::io::Result<Vec<u8>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let mut put = |name: &str, content: &str| {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now);
        tar.append_data(&mut header, format!("reeve/{name}"), content.as_bytes())
    };
    put("MANIFEST.txt", &manifest(summaries))?;
    for (name, _, content) in parts {
        if let Ok(content) = content {
            put(name, content)?;
        }
    }
    tar.into_inner()?.finish()
}

fn manifest(summaries: &[PartSummary]) -> String {
    let lines = summaries.iter().map(|part| match &part.missing {
        Some(why) => format!("  {}: missing: {why}\n", part.name),
        None => format!("  {}: {}\n", part.name, part.what),
    });
    format!("In this bundle:\n{}\n{LEFT_OUT}", lines.collect::<String>())
}
