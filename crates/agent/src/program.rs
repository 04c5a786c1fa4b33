//! The `reeve-agent` command line.
//!
//! This code is in the library to save build time. An `async fn` is compiled in the crate that polls it, so if
//! `main.rs` ran the futures, most of the program would be compiled a second time.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};
use reeve_host::guard;
use reeve_host::postmaster::orphan;
use rustix::process::{Resource, Rlimit, setrlimit};
use tracing::Metadata;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::config::{self, LogFormat, Logs};
use crate::{account, agent, emergency_psql, records};

/// How long an exiting agent waits for blocking work, such as a DNS lookup of a host that is gone.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_secs(1);

/// Manages one PostgreSQL server, its own or an external one, for the Reeve registry.
#[derive(Parser)]
#[command(
    version,
    after_help = "Examples:\n  reeve-agent --config agent.toml join --token-file token\n  reeve-agent --config agent.toml\n  reeve-agent --config agent.toml check\n  reeve-agent --config agent.toml psql --reason 'incident 4411' cho-ray\n  reeve-agent --config agent.toml records export vn-1.records\n  reeve-agent --config agent.toml config check\n  reeve-agent --config agent.toml config print --provenance"
)]
struct Cli {
    /// The configuration file (TOML).
    #[arg(long, env = "REEVE_AGENT_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Override one setting, for example --set postgres.port=5433.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    #[command(subcommand)]
    verb: Option<AgentCommand>,
}

#[derive(Subcommand)]
enum AgentCommand {
    /// Run the agent (the default).
    Run,
    /// Join a cluster with a join token, and get the agent's certificates.
    Join {
        /// The file with the join token.
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
        /// Do not try a scratch tenant on an external server.
        #[arg(long)]
        no_trial: bool,
    },
    /// Check PostgreSQL and pgBackRest, or the external server and its account.
    ///
    /// On an external server, the check creates, tries and removes a scratch tenant.
    Check {
        /// Do not try a scratch tenant, so that nothing on the server changes.
        #[arg(long)]
        no_trial: bool,
        /// Do not check pgBackRest, which only point-in-time recovery needs.
        #[arg(long)]
        no_pitr: bool,
    },
    /// Open psql as superuser, for an emergency. Works without the registry and the agent.
    ///
    /// Your name, the reason and every statement are written to the audit log, and the alert EmergencyAccess is raised.
    Psql(emergency_psql::Arguments),
    /// Shut down a PostgreSQL that was left running by a crashed agent, and wait for it.
    StopPostgres,
    /// Export the registry's signed records of this server's tenants.
    Records {
        #[command(subcommand)]
        verb: RecordsCommand,
    },
    /// Check or print the configuration.
    Config {
        #[command(subcommand)]
        verb: ConfigCommand,
    },
}

#[derive(Subcommand)]
enum RecordsCommand {
    /// Write all records to one file, for `reeve cluster snapshot restore --records`. Works without the
    /// registry.
    Export {
        /// The file to write. Its name must end in .records
        file: PathBuf,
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

/// Disables core dumps of the agent and of the PostgreSQL that it starts. A dump would contain passwords and tenants'
/// data.
fn disable_core_dumps() -> std::io::Result<()> {
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    Ok(setrlimit(Resource::Core, none)?)
}

pub fn main() -> ExitCode {
    if let Some(code) = guard::run_if_requested() {
        return code;
    }
    let Err(error) = start() else {
        return ExitCode::SUCCESS;
    };
    eprintln!("Error: {error:#}");
    ExitCode::FAILURE
}

fn start() -> anyhow::Result<()> {
    let cli = Cli::parse();
    disable_core_dumps().context("limiting core files")?;
    let layered = config::load(&cli.config, &cli.set)?;
    if let Some(AgentCommand::Config { verb }) = cli.verb {
        match verb {
            ConfigCommand::Check => {
                println!("{} is valid", cli.config.display());
                if let Some(warning) = layered.config.warning() {
                    eprintln!("warning: {warning}");
                }
            }
            ConfigCommand::Print { provenance } => print!("{}", layered.print(provenance)),
        }
        return Ok(());
    }
    let is_external = layered.config.external().is_some();
    if let Some(AgentCommand::StopPostgres) = cli.verb {
        if is_external {
            println!("PostgreSQL is run by the provider; it was not stopped");
            return Ok(());
        }
        let stopped = orphan::stop_orphan(&layered.config.postgres.data_dir);
        match stopped.context("cannot stop PostgreSQL")? {
            true => {
                println!("PostgreSQL has stopped");
                reeve_host::pitr::check_archived(&layered.config.postgres.data_dir)?;
            }
            false => println!("PostgreSQL was not running"),
        }
        return Ok(());
    }
    start_logs(&layered.config.logs)?;
    if let Some(AgentCommand::Records { verb: RecordsCommand::Export { file } }) = &cli.verb {
        let count = records::export(&layered.config.data_dir, &layered.config.name, file)?;
        println!("{count} records in {}", file.display());
        return Ok(());
    }
    // This fails only if a rustls provider is already installed, and no earlier code installs a provider.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let ended = match cli.verb {
        Some(AgentCommand::Join { token_file, no_trial }) => {
            runtime.block_on(agent::join(&layered.config, &token_file, !no_trial))
        }
        Some(AgentCommand::Check { no_pitr, .. }) if !is_external => {
            let postgres = &layered.config.postgres;
            let checking =
                reeve_host::pitr::check_programs(postgres.bin_dir.as_deref(), &postgres.data_dir, !no_pitr);
            runtime.block_on(checking).map(|found| println!("{found}")).map_err(anyhow::Error::from)
        }
        Some(AgentCommand::Check { no_trial, .. }) => runtime
            .block_on(account::report::check(&layered.config, !no_trial))
            .map(|report| println!("{report}"))
            .map_err(anyhow::Error::from),
        Some(AgentCommand::Psql(arguments)) => {
            runtime.block_on(emergency_psql::run(&layered.config, arguments))
        }
        _ => runtime.block_on(agent::run(layered.config)),
    };
    runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
    ended
}

fn start_logs(logs: &Logs) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(with_own_crates(&logs.filter))?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    match logs.format {
        LogFormat::Json => builder.json().finish().with(filter_fn(may_be_logged)).init(),
        LogFormat::Text => builder.with_ansi(false).finish().with(filter_fn(may_be_logged)).init(),
    }
    Ok(())
}

/// Copies each log directive for `reeve_agent` to the agent's other two crates, `reeve_database` and `reeve_host`. The
/// copies come first, so the directives in `filter` override them.
fn with_own_crates(filter: &str) -> String {
    let of_agent = filter.split(',').filter_map(|one| one.strip_prefix("reeve_agent"));
    let added = of_agent.map(|rest| format!("reeve_database{rest},reeve_host{rest},"));
    added.chain([filter.to_owned()]).collect()
}

/// Keeps PostgreSQL's notices out of the log, whatever the log filter is. A tenant's code can put tenant data into a
/// notice.
fn may_be_logged(metadata: &Metadata<'_>) -> bool {
    metadata.target() != "sqlx::postgres::notice"
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn the_agents_log_level_applies_to_its_other_crates_unless_overridden() {
        let filter = with_own_crates("warn,reeve_database=info,reeve_agent=debug");
        let logs = tracing_subscriber::fmt().with_env_filter(filter).finish();
        tracing::subscriber::with_default(logs, || {
            assert!(tracing::enabled!(target: "reeve_host::replication", Level::DEBUG));
            assert!(tracing::enabled!(target: "reeve_database::cdc", Level::INFO));
            assert!(!tracing::enabled!(target: "reeve_database::cdc", Level::DEBUG));
            assert!(!tracing::enabled!(target: "sqlx::pool", Level::INFO));
        });
    }

    #[test]
    fn postgresql_notices_are_not_logged_under_any_filter() {
        let logs = tracing_subscriber::fmt()
            .with_env_filter("trace,sqlx::postgres::notice=trace")
            .finish()
            .with(filter_fn(may_be_logged));
        tracing::subscriber::with_default(logs, || {
            assert!(tracing::enabled!(target: "sqlx::query", Level::WARN));
            assert!(!tracing::enabled!(target: "sqlx::postgres::notice", Level::WARN));
        });
    }
}
