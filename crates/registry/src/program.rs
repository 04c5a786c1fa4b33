//! The `reeve-registry` command line: runs a node, or one of the commands that maintain it.
//!
//! This code is in the library to save build time. An `async fn` is compiled in the crate that polls it. If `main.rs`
//! ran the futures, most of the program would be compiled a second time.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Parser, Subcommand};
use reeve_consensus::threads::Threads;
use reeve_consensus::{mutant, release};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::bootstrap::{join, rejoin};
use crate::recovery::{admin_token, node_certificate};
use crate::{backup, config, node, telemetry};

/// Runs a node of the Reeve registry.
#[derive(Parser)]
#[command(
    version,
    after_help = "Examples:\n  reeve-registry --config n1/registry.toml\n  reeve-registry --config n2/registry.toml join --token-file n2.token\n  reeve-registry --config n2/registry.toml rejoin\n  reeve-registry --config n1/registry.toml config check\n  reeve-registry --config n1/registry.toml config print --provenance"
)]
struct Cli {
    /// The configuration file (TOML).
    #[arg(long, env = "REEVE_REGISTRY_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override one setting, for example --set raft.profile=wan.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    #[command(subcommand)]
    verb: Option<CliCommand>,
}

#[derive(Subcommand)]
enum CliCommand {
    /// Run the node (the default).
    Run,
    /// Join a cluster with a join token, and get the node's first certificate.
    Join {
        /// The file with the join token.
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
    },
    /// Set this node's data aside and join again under a new id.
    ///
    /// Use this command when the node's data is lost or damaged.
    Rejoin {
        /// The file with a new join token. Needed only if the node's certificate is lost or has expired.
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Replace this node's expired certificate.
    ///
    /// The command needs the root key, and the node must be stopped.
    RenewCertificate,
    /// Create a join token for an admin when no admin can sign in.
    ///
    /// The command needs the root key, and the node must be running. The request is recorded in the audit log.
    AdminToken {
        /// The name of a new or existing admin.
        #[arg(long)]
        name: String,
        /// The file to write the token to.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Work on registry backups offline, with JSON output. Used by `reeve cluster snapshot` and `reeve
    /// cluster recover`.
    Snapshot {
        #[command(subcommand)]
        verb: backup::offline::OfflineCommand,
    },
    /// Check or print the configuration.
    Config {
        #[command(subcommand)]
        verb: ConfigCommand,
    },
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Validate the settings and exit; nothing is started or changed.
    Check,
    /// Print all settings.
    Print {
        /// Show where each value came from.
        #[arg(long)]
        provenance: bool,
    },
}

fn offline(verb: backup::offline::OfflineCommand) -> anyhow::Result<()> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let output = runtime.block_on(backup::offline::run(verb))?;
    println!("{output}");
    Ok(())
}

/// Disables core dumps, because the process's memory holds passwords and keys.
fn leave_no_core() -> io::Result<()> {
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    Ok(setrlimit(Resource::Core, none)?)
}

/// Disables transparent huge pages. The allocator touches memory sparsely, so 2 MB pages would stay mostly empty.
/// Zeroing those pages would also take a third of the startup time.
fn use_small_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        eprintln!("cannot disable transparent huge pages, so memory use may be higher: {error}");
    }
}

pub fn main() -> ExitCode {
    let Err(error) = start() else {
        return ExitCode::SUCCESS;
    };
    match error.is::<config::Error>() {
        // Use `Display`, to leave out the backtrace that RUST_BACKTRACE would add.
        true => eprintln!("Error: {error}"),
        false => eprintln!("Error: {error:?}"),
    }
    ExitCode::from(status(&error))
}

/// The exit status for an error. The status is 70 if the data folder is damaged, was rolled back or was written by a
/// newer release. A restart would fail again in those cases, so 70 means that the service manager must not restart the
/// node (docs/reference/hosts.md).
fn status(error: &anyhow::Error) -> u8 {
    let is_for_good = error.chain().any(|cause| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(kind, Some(ErrorKind::InvalidData | ErrorKind::Unsupported))
    });
    match is_for_good {
        true => 70,
        false => 1,
    }
}

fn start() -> anyhow::Result<()> {
    use_small_pages();
    let cli = Cli::parse();
    leave_no_core().context("cannot disable core dumps")?;
    mutant::check(std::env::var("REEVE_MUTANT").ok().as_deref()).map_err(anyhow::Error::msg)?;
    release::check_pretence(std::env::var("REEVE_PRETEND_VERSION").ok().as_deref())
        .map_err(anyhow::Error::msg)?;
    if let Some(CliCommand::Snapshot { verb }) = cli.verb {
        return offline(verb);
    }
    let file = cli.config.context("--config FILE is missing; it names the node's settings")?;
    let layered = config::load(&file, reeve_config::environment(), &cli.set)?;
    if let Some(CliCommand::Config { verb }) = cli.verb {
        match verb {
            ConfigCommand::Check => println!("{} is valid", file.display()),
            ConfigCommand::Print { provenance } => print!("{}", layered.print(provenance)),
        }
        return Ok(());
    }
    telemetry::init(&layered.config.logs)?;
    // This fails only if a crypto provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let config = layered.config;
    let threads = Threads::begin(config.worker_threads(), config.runtime.consensus_thread)?;
    match cli.verb {
        Some(CliCommand::Join { token_file }) => {
            let joined = threads.run(join::join(&config, &token_file))?;
            println!("joined as node {}", joined.id);
            Ok(())
        }
        Some(CliCommand::Rejoin { token_file }) => {
            let done = threads.run(rejoin::rejoin(&config, token_file.as_deref()))?;
            print_rejoined(&done);
            Ok(())
        }
        Some(CliCommand::RenewCertificate) => {
            let id = node_certificate::renew(&config)?;
            println!("node {id} has a new certificate; start a majority of the nodes within 24 hours");
            Ok(())
        }
        Some(CliCommand::AdminToken { name, out }) => {
            threads.run(admin_token::create(&config, &name, &out, admin_token::TIMEOUT))?;
            let minutes = admin_token::TOKEN_TTL.as_secs() / 60;
            println!("wrote {}; use it within {minutes} minutes with `reeve cluster enroll`", out.display());
            Ok(())
        }
        _ => {
            let consensus = threads.of_consensus();
            threads.run(node::run(config, consensus))
        }
    }
}

fn print_rejoined(done: &rejoin::RejoinOutcome) {
    let was = done.was.map(|was| format!(" (it was node {was})")).unwrap_or_default();
    println!("joined as node {}{was}", done.id);
    println!("its old data is kept in {}", done.quarantine.display());
    for was in &done.listed {
        println!("node {was} is still a member; have an admin run: reeve cluster remove-node {was}");
    }
    println!("start this node as before");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permanently_unusable_folder_exits_with_70() {
        let ended = |kind| {
            let refused = anyhow::Error::new(io::Error::new(kind, "refused"));
            status(&refused.context("data_dir"))
        };
        assert_eq!(ended(ErrorKind::InvalidData), 70);
        assert_eq!(ended(ErrorKind::Unsupported), 70);
        assert_eq!(ended(ErrorKind::AddrInUse), 1, "the port may be free at the next start");
        assert_eq!(status(&anyhow::anyhow!("no such setting")), 1);
    }
}
