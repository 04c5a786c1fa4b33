//! `reeve service-file` and `reeve pgbouncer-ini`: write connection files for programs that use no Reeve client.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use reeve_pki::server_ca::Verify;
use reeve_pool::connection_file::{ConnectionFile, Format, Options, User};

use crate::failure::Failure;
use crate::session::{self, Session};
use crate::signals::Signals;

const SERVICE_HELP: &str = "Examples:
  reeve service-file pg_service.conf
  reeve service-file ~/.reeve_service.conf --watch
  reeve service-file pg_service.conf --tenant cho-ray --tenant bach-mai --watch

Writes one service per tenant, named by its slug. To connect, set PGSERVICEFILE and run psql service=cho-ray.
The file holds passwords and is readable only by its owner. The command refuses to overwrite a file with
entries that Reeve did not write. The command needs a service identity. To get one, run
`reeve cluster enroll` with a join token that was created with --role service.";

const PGBOUNCER_HELP: &str = "Examples:
  reeve pgbouncer-ini /etc/pgbouncer/reeve.ini
  reeve pgbouncer-ini reeve.ini --user ehr=cho-ray,bach-mai --user lab=cho-ray
  reeve pgbouncer-ini reeve.ini --watch --then \"psql -h /run/postgresql -p 6432 -U pgbouncer pgbouncer -c RELOAD\"

Writes one database per tenant, named by its slug. Put this in pgbouncer.ini, with %include as its last line:
  [pgbouncer]
  auth_type = hba
  auth_hba_file = /etc/pgbouncer/reeve.ini.hba
  auth_file = /etc/pgbouncer/userlist.txt
  server_login_retry = 1
  server_tls_sslmode = verify-full
  server_tls_ca_file = /etc/pgbouncer/reeve.ini.crt
  %include /etc/pgbouncer/reeve.ini
FILE.hba limits each user to that user's tenants. If auth_type is not hba, every user can open every tenant.
You maintain the users' passwords in auth_file, as plain text or SCRAM secrets.
Run this command as pgbouncer's system user, because FILE holds passwords and only its owner can read it.
If FILE already exists, it keeps its owner.
In --then, use RELOAD rather than a signal, because RELOAD reports an error if pgbouncer cannot read FILE.
With session pooling, --drain must be longer than the longest session. The command needs a service identity.";

/// Write a service file for psql, psycopg and other libpq clients
#[derive(Debug, Args)]
#[command(after_help = SERVICE_HELP)]
#[group(skip)]
pub struct ServiceFile {
    #[command(flatten)]
    plan: ConfigFileArgs,
}

/// Write the tenants' database entries for pgbouncer
#[derive(Debug, Args)]
#[command(after_help = PGBOUNCER_HELP)]
#[group(skip)]
pub struct PgbouncerIni {
    #[command(flatten)]
    plan: ConfigFileArgs,
    /// Let a user from auth_file connect to these tenants; 'NAME=*' allows all
    ///
    /// Without --user, each tenant is open to the user whose name is the tenant's slug.
    #[arg(long = "user", value_name = "NAME=TENANTS", value_parser = User::parse)]
    users: Vec<User>,
    /// What your pgbouncer.ini verifies: `full` for verify-full, or `ca` for verify-ca
    ///
    /// The file lists only the tenants whose servers are verified in this way.
    #[arg(long, value_name = "WHAT", value_parser = ["full", "ca"], default_value = "full")]
    server_verify: String,
}

#[derive(Debug, Args)]
struct ConfigFileArgs {
    /// The file to write; the CA certificates are written beside it
    file: PathBuf,
    /// Only these tenants, by id or slug; by default all that the identity may see
    #[arg(long = "tenant", value_name = "TENANT")]
    tenants: Vec<String>,
    /// The network that the addresses must be reachable from
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    network: String,
    /// Keep the file up to date until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Shell command to run after each change to the file
    #[arg(long, requires = "watch", value_name = "COMMAND")]
    then: Option<String>,
    /// How long connections may keep using an old password after --then has succeeded
    ///
    /// After this time, the command reports to the registry that the old password is no longer in use.
    #[arg(long, requires = "watch", default_value = "60s", value_parser = session::duration, value_name = "TIME")]
    drain: Duration,
}

pub async fn service_file(file: ServiceFile, session: &Session) -> Result<(), Failure> {
    write(Format::Service, file.plan, session).await
}

pub async fn pgbouncer_ini(file: PgbouncerIni, session: &Session) -> Result<(), Failure> {
    let verify = if file.server_verify == "ca" { Verify::Ca } else { Verify::Full };
    write(Format::Pgbouncer { users: file.users, verify }, file.plan, session).await
}

async fn write(format: Format, args: ConfigFileArgs, session: &Session) -> Result<(), Failure> {
    let ConfigFileArgs { file, tenants, network, watch, then, drain } = args;
    let file = ConnectionFile::open(format, Options { file, tenants, network, watch, then, drain })?;
    let (api, renewal) = session.lasting()?;
    if !watch {
        return file.write(api, session).await;
    }
    let mut signals = Signals::catch()?;
    let renewal = tokio::spawn(renewal);
    let ended = tokio::select! {
        ended = file.write(api, session) => ended,
        _ = signals.next() => Ok(()),
    };
    renewal.abort();
    ended
}
