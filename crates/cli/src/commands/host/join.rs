//! `reeve host join`: reads an invitation, and sets up this machine from it.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use reeve_installer::invitation::Invitation;
use reeve_installer::join::{self, Options};
use reeve_installer::takeover::Takeover;

use super::takeover::{self, TakeoverArgs};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::shell_word;
use crate::session::Session;

const INVITATION_BYTES_MAX: u64 = 1 << 20;

/// Set up this machine from an invitation, and start its service
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve host invite node n2.example | ssh n2.example sudo reeve host join\n  sudo reeve host join db2.invitation\n  reeve host join db2.invitation --dir ~/reeve-db2\n  sudo reeve host join db3.invitation --take-over --dry-run",
    mut_arg("dry_run", |flag| flag.requires("take_over")),
    mut_arg("take_over", |flag| flag.conflicts_with_all(["no_start", "root_key"]))
)]
pub struct Join {
    /// The invitation file; standard input by default
    file: Option<PathBuf>,
    /// Keep the configuration and the data in this folder
    ///
    /// The files belong to the current user, and no service is started. A takeover starts the agent without systemd.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Where a node keeps the root key; by default next to the configuration
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// Do not enable and start the systemd service
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    takeover: TakeoverArgs,
}

pub fn run(args: &Join, session: &Session) -> Result<(), Failure> {
    let invitation = read_invitation(args.file.as_deref())?;
    if let Some(options) = args.takeover.options() {
        let mut planned = Takeover::invited(&invitation, args.dir.as_deref(), &options)?;
        let (server, group) = (planned.data_dir().display().to_string(), planned.group().to_owned());
        if args.trial.dry_run {
            let would = format!("the server in {server} would become the primary of group {group}");
            return takeover::print_dry_run(&planned.report, would, serde_json::Map::new(), session);
        }
        takeover::accept(&planned.report, session)?;
        planned.join(invitation, session)?;
        session.print_note(&format!("the server in {server} is the primary of group {group}"));
        if !planned.converts() {
            session
                .print_note(&format!("next: reeve tenant adopt --group {group} --databases '*' --dry-run"));
        }
        return Ok(());
    }
    let options = Options { dir: args.dir.clone(), root_key: args.root_key.clone(), no_start: args.no_start };
    let layout = join::run(invitation, &options, session)?;

    let (name, config) = (layout.service.name(), shell_word(&layout.config));
    if args.dir.is_some() {
        session.print_note(&format!("start it with: {} --config {config}", layout.service.program()));
    } else if args.no_start {
        session.print_note(&format!("start it with: systemctl enable --now {name}"));
    } else {
        session.print_note(&format!("{name} is running; its settings are in {config}"));
    }
    Ok(())
}

fn read_invitation(file: Option<&Path>) -> Result<Invitation, Failure> {
    let source: Box<dyn Read> = match file.filter(|file| file.as_os_str() != "-") {
        Some(file) => Box::new(File::open(file).with_context(|| format!("cannot read {}", file.display()))?),
        None if io::stdin().is_terminal() => {
            let failure = Failure::usage("no invitation was given", "");
            return Err(failure.fix("name the file that `reeve host invite` wrote, or pipe it in"));
        }
        None => Box::new(io::stdin()),
    };
    let mut bytes = Vec::new();
    let read = source.take(INVITATION_BYTES_MAX).read_to_end(&mut bytes);
    read.context("cannot read the invitation")?;
    Invitation::parse(&bytes)
}
