//! `reeve cluster recover`: creates a new cluster from the data folder of one surviving node.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use clap::Args;

use super::offline::{self, JsonOutput};
use super::restore::{self, NewClusterArgs, must_be_new};
use super::source::SourceArgs;
use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::Session;

/// The advice to print if the data folder has lost log entries.
const OTHERS: &str = "if another node's folder survived, recover from that folder too, and keep the result with the higher revision";

/// Create a new cluster from a surviving node's data folder; starts nothing
#[derive(Debug, Args)]
#[command(
    override_usage = "reeve cluster recover [OPTIONS] --data-dir <DIR>\n       --root-key <FILE> --dir <DIR>",
    after_help = "Examples:\n  reeve cluster recover --data-dir n2/data --root-key root.key --dir reeve-hospital-2 --admin ann \\\n    --api n2.example:7400 --peer n2.example:7401 --http 127.0.0.1:7403\n\nFirst make sure that every node of the old cluster is stopped and stays stopped. The survivor's entire log is applied.\nThat includes entries that the survivor does not know to be committed, because the leader may have acknowledged them.\nThe survivor's data folder is not changed."
)]
pub struct Recover {
    /// The surviving node's data folder; that node must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Recover even if the end of the log is lost; give the surviving node's CLUSTER/ID
    ///
    /// On a terminal, the command prompts for this value when it is needed.
    #[arg(long, value_name = "CLUSTER/ID")]
    confirm: Option<String>,
    #[command(flatten)]
    new_cluster: NewClusterArgs,
}

pub fn run(args: Recover, session: &Session) -> Result<(), Failure> {
    let mut file = std::path::absolute(&args.new_cluster.dir).map_err(anyhow::Error::from)?.into_os_string();
    file.push(".snapshot");
    let file = PathBuf::from(file);
    must_be_new(&args.new_cluster.dir)?;
    must_be_new(&file)?;
    let arguments: [OsString; 7] = [
        "extract".into(),
        "--data-dir".into(),
        args.data_dir.clone().into(),
        "--root-key".into(),
        args.new_cluster.root_key.clone().into(),
        "--file".into(),
        file.clone().into(),
    ];
    let what = format!("nothing was recovered from {}", args.data_dir.display());
    let output = offline::ask(&arguments, what)?;
    if let Some(missing) = output.below("missing")
        && let Err(refused) = agree(&args, &output, &missing, session)
    {
        // Remove the snapshot. Otherwise a later run with --confirm would fail because the file exists.
        let _ = fs::remove_file(&file);
        return Err(refused);
    }
    let (revision, file_shown) = (output.text("revision"), file.display());
    session.print_note(&format!("revision {revision} is saved in {file_shown}; keep it"));
    let held = output.number("rolled_back_from");
    if held > 0 {
        session.print_warning(&format!(
            "{} was rolled back: its node once held the log up to entry {held}, and the missing entries are lost; \
             {OTHERS}",
            args.data_dir.display()
        ));
    }
    restore::from(&SourceArgs::file(&file), args.new_cluster, session)
}

/// Reports which log entries were flushed to disk but are missing from the data folder. Fails unless the user confirms
/// that the recovery should continue without those entries.
fn agree(
    args: &Recover,
    output: &JsonOutput,
    missing: &JsonOutput,
    session: &Session,
) -> Result<(), Failure> {
    let data_dir = args.data_dir.display();
    let (what, warning) = lost(output.number("revision"), missing);
    session.print_warning(&format!("{data_dir} {what}; {OTHERS}"));
    let expected = format!("{}/{}", output.text("cluster"), output.text("node"));
    let stake = Confirmation {
        expected: &expected,
        stays: format!("nothing was recovered from {data_dir}"),
        warning,
    };
    let given = confirmed(args.confirm.clone(), &stake, DryRunArgs::default())?;
    if given != expected {
        let failure = Failure::usage(stake.stays, format!("--confirm is {given}"));
        return Err(failure.fix(format!("add --confirm {expected}")));
    }
    Ok(())
}

/// Returns a description of the entries missing after `revision`, and a warning about what would be lost.
fn lost(revision: u64, missing: &JsonOutput) -> (String, String) {
    let from = missing.number("from");
    if missing.text("to").is_empty() {
        let what = format!(
            "may have lost the end of its log: its durable.json is damaged, and nothing else records how \
             much of the log was flushed. The log ends before entry {from}, with revision {revision}"
        );
        return (what, format!("any changes after revision {revision} would be lost"));
    }
    let to = missing.number("to");
    // Each log entry creates at most one revision.
    let (first, last) = (revision + 1, revision + to + 1 - from);
    let what = format!(
        "has lost the end of its log: entries {from} to {to} were flushed to disk but are missing. At \
         most, revisions {first} to {last} are affected"
    );
    (what, format!("the changes in log entries {from} to {to} would be lost"))
}
