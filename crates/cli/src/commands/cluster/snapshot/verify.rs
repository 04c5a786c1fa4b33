//! `reeve cluster snapshot verify`: checks the integrity of a snapshot offline.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::offline;
use super::source::SourceArgs;
use crate::failure::Failure;
use crate::session::Session;

/// Verify a snapshot in a file or bucket: checksums, state and audit log; needs no running registry
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster snapshot verify hospital.snapshot --root-key reeve-hospital/root.key\n  reeve cluster snapshot verify hospital.snapshot\n  reeve cluster snapshot verify s3://backups/reeve --settings n1/registry.toml --root-key root.key\n\nWithout the root key, only the structure and checksums are verified, not the contents."
)]
pub struct Verify {
    #[command(flatten)]
    from: SourceArgs,
    /// The cluster's root.key, its recovery key, or a file from `reeve key export`
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
}

pub fn run(args: Verify, session: &Session) -> Result<(), Failure> {
    let shown = args.from.shown();
    let mut arguments: Vec<OsString> = vec!["verify".into()];
    arguments.extend(args.from.to_args());
    if let Some(key) = &args.root_key {
        arguments.extend(["--root-key".into(), key.clone().into()]);
    }
    let output = offline::ask(&arguments, format!("{shown} is damaged or unreadable"))?;
    let shown = match output.text("name") {
        name if name.is_empty() => shown,
        name => format!("{name} of {shown}"),
    };
    match args.root_key {
        Some(_) => session.print_note(&format!("{shown} is intact, and its contents are valid")),
        None => {
            session.print_note(&format!("{shown} has valid checksums; add --root-key to verify its contents"))
        }
    }
    session.print(&output)
}
