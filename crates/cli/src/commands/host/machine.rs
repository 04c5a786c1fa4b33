//! The flags and the output that `reeve setup` and `reeve recover` share, because both set up this machine.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, value_parser};
use reeve_domain::values::Cidr;
use reeve_installer::address::parse_host;
use reeve_installer::machine::Options;

use super::invite;
use crate::context_file::Context;
use crate::failure::Failure;
use crate::session::{GlobalArgs, NodesArgs, Session};

const HEADING: &str = "This machine";

// The flag for an external server conflicts with the clap ids `allow` and `port` (see `ExternalArgs`). The id `port`
// must therefore mean PostgreSQL's port. So the field `port` holds `--postgres-port`, and `base_port` holds `--port`.
#[derive(Debug, Args)]
pub(crate) struct MachineArgs {
    /// The name or IP address at which others reach this machine; by default its host name
    #[arg(long, value_parser = parse_host, help_heading = HEADING)]
    host: Option<String>,
    /// The address to listen on
    ///
    /// The default is HOST if HOST is an IP address, and otherwise all addresses.
    #[arg(long, value_name = "IP", help_heading = HEADING)]
    bind: Option<IpAddr>,
    /// The networks from which clients may connect to PostgreSQL, besides this machine
    #[arg(long, value_delimiter = ',', value_parser = invite::cidr, value_name = "CIDRS", help_heading = HEADING)]
    allow: Vec<Cidr>,
    /// The node's port for clients and agents
    ///
    /// Other nodes use PORT+1, and the console uses PORT+2. Metrics are on PORT+3 and PORT+13, on loopback.
    #[arg(
        long = "port",
        default_value_t = 7400,
        value_parser = value_parser!(u16).range(1..=65_522),
        value_name = "PORT",
        help_heading = HEADING
    )]
    base_port: u16,
    /// PostgreSQL's port
    #[arg(
        long = "postgres-port",
        default_value_t = 5432,
        value_parser = value_parser!(u16).range(1..),
        help_heading = HEADING
    )]
    port: u16,
    /// Keep everything in this folder, and run it as the current user without systemd
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    dir: Option<PathBuf>,
}

impl MachineArgs {
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            host: self.host.clone(),
            bind: self.bind,
            allow: self.allow.clone(),
            base_port: self.base_port,
            postgres_port: self.port,
            dir: self.dir.clone(),
        }
    }
}

/// A session with the identity of `context`, and with the output options of `session`.
pub(crate) fn session_as(context: &Context, session: &Session) -> Session {
    let flags = GlobalArgs {
        ca: Some(context.ca.clone()),
        cert: Some(context.cert.clone()),
        key: Some(context.key.clone()),
        ..session.flags().clone()
    };
    Session::new(flags, NodesArgs { nodes: context.nodes.clone() })
}

/// Fails if a check found a problem. Prints every problem, so that the user can correct all of them at once.
pub(crate) fn refuse(problems: &[Failure], session: &Session) -> Result<(), Failure> {
    let Some(first) = problems.first() else {
        return Ok(());
    };
    for problem in problems {
        session.print_warning(&format!("✗ {problem}"));
    }
    let what = match problems.len() {
        1 => "a check failed".to_owned(),
        count => format!("{count} checks failed"),
    };
    Err(Failure::new(first.exit, format!("{what}; nothing was changed"), ""))
}
