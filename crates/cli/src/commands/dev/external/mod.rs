//! Sets up the external group for `reeve dev --external` and `reeve dev --postgres`. An external group uses a
//! PostgreSQL server that Reeve does not manage.

mod cleanup;
mod objects;
mod password;
mod records;
mod release;
mod server;
mod url;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use reeve_client::v1::GetClusterRequest;
use reeve_local::provider::{self, TlsForwarder};
use reeve_local::{ExternalAddress, Fleet, Provider};

pub(super) use self::cleanup::clean;
use self::objects::Objects;
use self::records::{Kept, LockedRun};
use self::server::UserServer;
use self::url::ServerUrl;
use super::{Args, shutdown_signal, stage_done};
use crate::failure::{Exit, Failure};
use crate::files;

/// The external group's PostgreSQL server. This value is created before the fleet starts, and is kept until the fleet
/// has stopped.
pub(super) struct External {
    server: Server,
    persist: Option<PathBuf>,
    plain_passwords: bool,
}

enum Server {
    /// With `--external`: a server that this command started.
    Started(Box<Provider>),
    /// With `--postgres`: the user's own server.
    Users(Box<Borrowed>),
}

/// A user's server, and the state that this run keeps while it uses that server.
struct Borrowed {
    server: UserServer,
    major: i32,
    open_databases: Vec<String>,
    forwarder: Option<TlsForwarder>,
    password_file: Option<PathBuf>,
    run: Option<LockedRun>,
}

impl External {
    /// With `--external`, starts a server. With `--postgres`, checks the user's server without changing it.
    pub(super) async fn prepare(args: &Args) -> Result<Option<External>, Failure> {
        let kept = args.persist.as_deref().map(|dir| kept_fleet(dir, args));
        let kept = kept.transpose()?.flatten();
        let begun = Instant::now();
        let server = match &args.postgres {
            Some(url) => {
                let borrowed = Borrowed::check(url, kept.as_ref()).await?;
                stage_done("your server checked", begun.elapsed());
                Server::Users(Box::new(borrowed))
            }
            None if args.external => {
                let options = provider::Options {
                    replication: true,
                    replication_role: true,
                    dir: args.persist.as_ref().map(|dir| dir.join("provider")),
                    ..Default::default()
                };
                let provider = tokio::select! {
                    started = Provider::start(options) => started.context("starting the external server")?,
                    _ = shutdown_signal() => return Err(Failure::new(Exit::Interrupted, "interrupted", "")),
                };
                stage_done("external server started", begun.elapsed());
                Server::Started(Box::new(provider))
            }
            None => return Ok(None),
        };
        let external =
            External { server, persist: args.persist.clone(), plain_passwords: args.plain_passwords };
        if kept.is_none() {
            external.keep(None)?;
        }
        Ok(Some(external))
    }

    /// Adds the group and its agent to the fleet. Both are named `REGION-1`, as they would be for a Reeve-managed
    /// group.
    pub(super) async fn attach(&mut self, fleet: &mut Fleet, region: &str) -> Result<()> {
        let begun = Instant::now();
        let cluster = fleet.api().cluster().get_cluster(GetClusterRequest::default()).await?;
        let cluster_id = cluster.into_inner().cluster_id;
        let mut settings = toml::Table::new();
        let address = match &mut self.server {
            Server::Started(provider) => provider.address(),
            Server::Users(borrowed) => {
                let url = borrowed.server.url.argument();
                borrowed.run = Some(LockedRun::begin(&cluster_id, url, self.persist.as_deref())?);
                let is_ca_only = borrowed.server.url.verify == reeve_pki::server_ca::Verify::Ca;
                let keys = format!(
                    "[external]\nallow_passwordless = {}\nplain_passwords = {}\nserver_verify = '{}'",
                    borrowed.server.is_passwordless,
                    self.plain_passwords,
                    if is_ca_only { "ca" } else { "full" }
                );
                settings = keys.parse()?;
                borrowed.address(&fleet.dir().join("external")).await?
            }
        };
        let name = format!("{region}-1");
        let added = fleet.add_external_agent_with(&name, region, &name, &address, &settings).await;
        added.context("starting the agent of the external group")?;
        self.keep(Some(cluster_id))?;
        stage_done("external group ready", begun.elapsed());
        let facts = fleet.group(&name).await?.external;
        if facts.is_some_and(|facts| !facts.capabilities.iter().any(|one| one == "pg_dump")) {
            say!("  not checked: dumps, because no pg_dump of the server's major version is installed");
        }
        // Use 0 days of point-in-time recovery, because Reeve does not archive an external server's WAL.
        fleet.add_backup_stores(0).await
    }

    /// The server's address, for display.
    pub(super) fn location(&self) -> String {
        match &self.server {
            Server::Started(provider) => format!("127.0.0.1:{}", provider.postgres().port()),
            Server::Users(borrowed) => format!("{}, PostgreSQL {}", borrowed.server.url, borrowed.major),
        }
    }

    /// Prints what the user should know about the server, including the isolation warnings to expect.
    pub(super) fn describe(&self) {
        match &self.server {
            Server::Started(provider) => {
                let (account, foreign) = (provider::ACCOUNT, provider::FOREIGN);
                say!("\n  The external server stands in for a provider's server:");
                say!("    The agent reaches it over TLS as `{account}`, which is not a superuser.");
                say!(
                    "    The database `{foreign}` stands in for another team's database. Reeve does not change it."
                );
                describe_open_databases(&[foreign, "postgres", "template1"].map(str::to_owned));
                say!("\n  As the provider's superuser:");
                say!("    {}", provider.postgres().psql_hint());
            }
            Server::Users(borrowed) => borrowed.describe(self.persist.is_some()),
        }
    }

    /// Call this after the fleet has stopped. Without `--persist`, it releases the adopted databases, and removes the
    /// fleet's objects from a user's server.
    pub(super) async fn finish(self) -> Result<(), Failure> {
        let borrowed = match self.server {
            Server::Started(provider) => return Ok(provider.stop().await?),
            Server::Users(borrowed) => *borrowed,
        };
        if let Some(file) = &borrowed.password_file {
            // Ignore errors. Without --persist, the file was already deleted together with the fleet's folder.
            std::fs::remove_file(file).ok();
        }
        match (borrowed.run, &self.persist) {
            (None, _) => Ok(()),
            (Some(run), None) => cleanup::remove_run(&borrowed.server, run).await,
            (Some(run), Some(dir)) => {
                say!("the fleet's databases and roles stay in {}", borrowed.server.url);
                let command = cleanup::command(&run.run.url);
                say!("to remove them, delete {} and run: {command} --force", dir.display());
                say!("adopted databases stay adopted; that command releases them, and drops none");
                Ok(())
            }
        }
    }

    fn keep(&self, cluster_id: Option<String>) -> Result<()> {
        let url = match &self.server {
            Server::Started(_) => None,
            Server::Users(borrowed) => Some(borrowed.server.url.argument()),
        };
        let dir = self.persist.as_deref();
        dir.map_or(Ok(()), |dir| Kept::save(dir, url, cluster_id))
    }
}

impl Borrowed {
    async fn check(url: &str, kept: Option<&Kept>) -> Result<Borrowed, Failure> {
        let server = log_in(url).await?;
        let mut session = server.connect().await?;
        let major = server.check(&mut session).await?;
        if let Some(kept) = kept
            && let Some(cluster_id) = &kept.cluster_id
            && Objects::find(&mut session, cluster_id).await?.is_empty()
        {
            let what = format!("{} has none of this fleet's databases and roles", server.url);
            let why = format!("the fleet in the --persist folder last ran with {}", flag(Some(kept)));
            return Err(Failure::error(what, why)
                .fix("name that server, or name another folder to start a new fleet"));
        }
        cleanup::report_abandoned(&server, &mut session).await?;
        Ok(Borrowed {
            open_databases: server::open_databases(&mut session).await?,
            server,
            major,
            forwarder: None,
            password_file: None,
            run: None,
        })
    }

    /// Returns the address and login for the agent, and writes the password to a file in `dir`. If the server is
    /// reached without TLS, also starts a TLS forwarder in front of it.
    async fn address(&mut self, dir: &Path) -> Result<ExternalAddress> {
        let (url, password_file) = (&self.server.url, dir.join("password"));
        self.password_file = Some(password_file.clone());
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        files::write_secret(&password_file, self.server.password.as_str())
            .with_context(|| format!("writing {}", password_file.display()))?;
        let (host, port, ca_file) = match self.server.plain_address {
            Some(address) => {
                let forwarder = self.forwarder.insert(TlsForwarder::start(dir, address).await?);
                ("127.0.0.1".to_owned(), forwarder.port(), forwarder.ca_file().to_owned())
            }
            None => (url.host.clone(), url.port, url.ca_file.clone().context("no CA")?),
        };
        Ok(ExternalAddress { host, port, user: url.user.clone(), ca_file, password_file, reader: None })
    }

    fn describe(&self, is_kept: bool) {
        say!("\n  In your server:");
        say!("    Reeve adds databases and roles of its own. It changes yours only if you adopt them.");
        match is_kept {
            true => say!("    They stay when the fleet stops, for the next start with the same --persist."),
            false => say!("    Ctrl-C removes them, with the tenants' data. Add --persist DIR to keep them."),
        }
        match is_kept {
            true => say!("    Adopted databases stay adopted until you run `reeve tenant release`."),
            false => say!("    Ctrl-C releases adopted databases, with their rows and migrations."),
        }
        say!("    To see what adoption would change: reeve tenant adopt --databases '*' --dry-run");
        if let Some(forwarder) = &self.forwarder {
            let port = forwarder.port();
            say!("    Reeve's clients need TLS, so they connect through a forwarder at 127.0.0.1:{port}.");
            say!("    The forwarder reaches the server over loopback, without TLS (isolation warning F15).");
        }
        describe_open_databases(&self.open_databases);
        if self.server.is_passwordless {
            say!(
                "    WARNING: the server asks for no password, so any local program can log in as any tenant."
            );
        }
    }
}

async fn log_in(url: &str) -> Result<UserServer, Failure> {
    let url = ServerUrl::parse(url, |name| std::env::var(name).ok())?;
    if !url.ignored.is_empty() {
        say!("  note: these parameters of the URL are not used: {}", url.ignored.join(", "));
    }
    UserServer::log_in(url).await
}

fn describe_open_databases(names: &[String]) {
    if !names.is_empty() {
        let names = cleanup::some_of(names);
        say!("    Like any role, a tenant's role can also connect to {names} (isolation warning F14).");
        say!("    Such warnings appear in `reeve alert ls`, and block no tenant.");
    }
}

/// Reads the record of the fleet in `dir`. Fails if that fleet was started with another kind of server.
fn kept_fleet(dir: &Path, args: &Args) -> Result<Option<Kept>, Failure> {
    let kept = Kept::load(dir)?;
    let is_same = match &kept {
        Some(Kept { url: Some(_), .. }) => args.postgres.is_some(),
        Some(_) => args.external,
        None => !args.has_external_group() || !Fleet::is_kept_in(dir),
    };
    if !is_same {
        let what = format!("the fleet in {} was started with {}", dir.display(), flag(kept.as_ref()));
        return Err(Failure::usage(what, "").fix("start it in the same way, or name another folder"));
    }
    Ok(kept)
}

fn flag(kept: Option<&Kept>) -> String {
    match kept {
        Some(Kept { url: Some(url), .. }) => format!("--postgres {url}"),
        Some(_) => "--external".to_owned(),
        None => "neither --external nor --postgres".to_owned(),
    }
}
