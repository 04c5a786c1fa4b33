//! `reeve pool`: runs PgBouncer, so that an application with any driver can reach its tenants at one fixed address.

use std::env;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::{Args, ValueEnum};
use reeve_pool::pgbouncer::{self, Options};
use reeve_proto::review::{Consequence, Kind};
use tokio::signal::unix::{SignalKind, signal};

use crate::commands::cluster::enroll;
use crate::failure::Failure;
use crate::files;
use crate::session::Session;
use crate::signals::Signals;

const HELP: &str = "Examples:
  reeve pool --password-file pool.password
  reeve pool --listen 127.0.0.1:7432 --tenant cho-ray --mode transaction --set default_pool_size=20

Use the tenant's slug as the database name, as in jdbc:postgresql://127.0.0.1:6432/cho-ray.
The address, user and password stay the same through failovers, moves and rotations.
The pool's user can connect to every tenant in the pool, so give each application its own pool.

The pool needs pgbouncer 1.18 or later, and a service identity. Without --context or --cert, it reads
the same variables as the client packages, such as REEVE_NODES, REEVE_IDENTITY and REEVE_JOIN_TOKEN.";

/// Run PgBouncer, so that Java, Go, .NET and other drivers use a fixed local URL
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Pool {
    /// The address that the application connects to; a port alone means 127.0.0.1
    #[arg(long, default_value = "127.0.0.1:6432", value_parser = listen_address, value_name = "ADDRESS")]
    listen: SocketAddr,
    /// The user that the application logs in as
    #[arg(long, default_value = "app", value_name = "NAME")]
    user: String,
    /// A file with the password that you choose for --user
    ///
    /// By default, the password is the value of REEVE_POOL_PASSWORD.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Only these tenants, by id or slug; by default every tenant that the identity may see
    #[arg(long = "tenant", value_delimiter = ',', value_name = "TENANTS")]
    tenants: Vec<String>,
    /// The network that this machine is in
    #[arg(long, env = "REEVE_NETWORK", default_value = "", hide_default_value = true, value_name = "NAME")]
    network: String,
    /// How long a client keeps a server connection
    ///
    /// With `transaction`, a client loses the settings that it makes on the connection, such as the isolation level.
    #[arg(long, value_enum, default_value = "session")]
    mode: Mode,
    /// A setting for pgbouncer.ini; may be repeated
    #[arg(long = "set", value_parser = pgbouncer::parse_setting, value_name = "NAME=VALUE")]
    settings: Vec<(String, String)>,
    /// The pgbouncer program [default: the one on PATH or in /usr/sbin]
    #[arg(long, value_name = "FILE")]
    pgbouncer: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    Transaction,
    Session,
}

pub async fn run(args: Pool, session: &Session) -> Result<(), Failure> {
    restart_without_libpq_variables()?;
    session.check_consequences(plain_text(args.listen, &args.settings).as_slice(), false)?;
    let password = password(&args)?;
    let options = Options {
        listen: args.listen,
        user: args.user,
        tenants: args.tenants,
        network: args.network,
        mode: match args.mode {
            Mode::Transaction => pgbouncer::Mode::Transaction,
            Mode::Session => pgbouncer::Mode::Session,
        },
        settings: args.settings,
        pgbouncer: args.pgbouncer,
    };
    let pool = pgbouncer::Pool::prepare(options, &password)?;
    // Ignore SIGHUP. Operators may send it to make PgBouncer reload, but the pool already reloads PgBouncer when
    // needed.
    let _ignored = signal(SignalKind::hangup());
    let mut signals = Signals::catch()?;
    let from_environment = tokio::select! {
        found = enroll::service_from_environment(session) => found?,
        _ = signals.next() => return Ok(()),
    };
    let session = from_environment.as_ref().unwrap_or(session);
    let roots_pem = session.endpoints()?.1.roots_pem();
    let (api, renewal) = session.lasting()?;
    let renewal = tokio::spawn(renewal);
    let stop = Box::pin(async move { drop(signals.next().await) });
    let ended = pool.run(&roots_pem, api, session, stop).await;
    renewal.abort();
    ended
}

/// The consequence of serving other machines without a choice of `client_tls_sslmode`.
fn plain_text(listen: SocketAddr, settings: &[(String, String)]) -> Option<Consequence> {
    let is_chosen = settings.iter().any(|(name, _)| name == "client_tls_sslmode");
    (!listen.ip().is_loopback() && !is_chosen).then(|| {
        let why = format!(
            "other machines would connect to {listen} without TLS, because client_tls_sslmode is not set"
        );
        Kind::PlainText.because(why)
    })
}

/// Re-executes this program without the `PG*` variables, which are meant for the application. Otherwise sqlx would use
/// those variables when it connects to PgBouncer's admin console. Some of the variables cannot be overridden in sqlx.
fn restart_without_libpq_variables() -> Result<(), Failure> {
    let (libpq, others): (Vec<_>, Vec<_>) =
        env::vars_os().partition(|(name, _)| name.as_encoded_bytes().starts_with(b"PG"));
    if libpq.is_empty() {
        return Ok(());
    }
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).env_clear().envs(others).exec(),
        Err(error) => error,
    };
    Err(Failure::error("the pool did not start", error.to_string())
        .fix("unset the variables that begin with PG"))
}

fn password(args: &Pool) -> Result<String, Failure> {
    if let Some(file) = &args.password_file {
        return files::read_text(file);
    }
    enroll::variable("REEVE_POOL_PASSWORD").ok_or_else(|| {
        Failure::usage(
            "the pool has no password",
            "without one, any process on this machine could reach the tenants",
        )
        .fix("choose one, and give it in REEVE_POOL_PASSWORD or --password-file")
    })
}

fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let address = match text.trim_start_matches(':').parse::<u16>() {
        Ok(port) => Some(SocketAddr::from(([127, 0, 0, 1], port))),
        Err(_) => text.to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6)),
    };
    address.filter(|address| address.port() != 0).ok_or_else(|| "write a port, or HOST:PORT".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serving_other_machines_is_a_consequence_unless_tls_is_configured() {
        let tls = [("client_tls_sslmode".to_owned(), "require".to_owned())];
        assert!(plain_text("0.0.0.0:6432".parse().unwrap(), &[]).is_some());
        assert!(plain_text("0.0.0.0:6432".parse().unwrap(), &tls).is_none());
        assert!(plain_text("[::1]:6432".parse().unwrap(), &[]).is_none());
    }
}
