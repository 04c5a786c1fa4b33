//! Runs PgBouncer, so that an application with any driver can reach its tenants at one fixed address.
//!
//! ```text
//! writer ── the tenants' file, then Routes ──► supervisor ── RELOAD, PAUSE, RESUME, KILL ──► PgBouncer
//!    ▲─────── Applied: which tenants still have old connections ──┘
//! ```

mod admin;
mod process;
mod relays;
mod settings;
mod supervisor;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use reeve_cli_core::Caller;
use reeve_cli_core::failure::Failure;
use reeve_client::grpc::Api;

use self::process::Installation;
pub(crate) use self::relays::Relays;
pub use self::settings::parse as parse_setting;
pub(crate) use self::supervisor::Link;
use self::supervisor::Supervisor;
use crate::connection_file::writer::{self, ConfigWriter};
use crate::connection_file::{self, pgbouncer_ini};

pub struct Options {
    /// The address that the application connects to.
    pub listen: SocketAddr,
    /// The user that the application logs in as.
    pub user: String,
    /// Ids or slugs. If empty, the pool serves all tenants that the identity may see.
    pub tenants: Vec<String>,
    /// The network that this machine is in.
    pub network: String,
    pub mode: Mode,
    /// Settings for `pgbouncer.ini`, from [`parse_setting`].
    pub settings: Vec<(String, String)>,
    /// The program. `None`: the one on PATH or in /usr/sbin.
    pub pgbouncer: Option<PathBuf>,
}

/// How long a client keeps a server connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Transaction,
    Session,
}

/// A PgBouncer that is ready to start.
pub struct Pool {
    options: Options,
    installation: Installation,
}

impl Pool {
    /// Finds PgBouncer, checks the address, and writes PgBouncer's settings. `password` is that of the options' user.
    pub fn prepare(options: Options, password: &str) -> Result<Pool, Failure> {
        Ok(Pool { installation: Installation::prepare(&options, password)?, options })
    }

    /// Serves the tenants until `stop` completes, or until a permanent error. Then gives open transactions time to
    /// finish. `roots_pem` holds the cluster's CA certificates.
    pub fn run<'a>(
        &'a self,
        roots_pem: &'a str,
        api: Api,
        caller: &'a dyn Caller,
        stop: LocalBoxFuture<'a, ()>,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        let Pool { options, installation } = self;
        Box::pin(async move {
            let plan = connection_file::Options {
                file: installation.write_empty_tenants_file(roots_pem)?,
                tenants: options.tenants.iter().map(|name| name.to_lowercase()).collect(),
                network: options.network.clone(),
                watch: true,
                then: None,
                drain: Duration::ZERO,
            };
            let (mut supervisor, link) =
                Supervisor::new(installation, caller, installation.greeting(options));
            let instance = writer::instance(&format!("{}.pool", host_name()), &options.listen.to_string());
            let relays = Relays::new(installation.folder().to_owned());
            let mut writer =
                ConfigWriter::new(pgbouncer_ini::SHAPE, plan, instance, api, caller).for_pool(link, relays);
            let ended = tokio::select! {
                ended = writer.watch() => ended,
                failure = supervisor.run() => Err(failure),
                () = stop => Ok(()),
            };
            supervisor.stop().await;
            writer.release_passwords().await;
            ended
        })
    }
}

/// The host name, shortened to the characters and length that the registry accepts in an instance name.
fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '-').take(40).collect()
}
