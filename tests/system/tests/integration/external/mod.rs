//! Tenants on a PostgreSQL server that a provider runs.

mod adoption;
mod copies;
mod dev;
mod isolation;
mod join;
mod life_cycle;
mod long;
mod pool;
mod refusals;
mod streams;
mod switchover;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use reeve_local::provider::{self, Provider};
use reeve_local::{Builder, Fleet};

use crate::fixtures::admin::Admin;
pub use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

/// The external group: its PostgreSQL server is run by a provider. It is the only group in `REGION`.
pub const GROUP: &str = "ext";
pub const REGION: &str = "vn";
/// The agent that manages the external group at the start of a test. [`SPARE`] is a second agent that can take over.
pub const AGENT: &str = "ext-1";
pub const SPARE: &str = "ext-2";
/// A group in which Reeve runs PostgreSQL itself. It is the only group of its region.
pub const OWN_GROUP: &str = "eu-1";
pub const OWN_REGION: &str = "eu";

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Adds [`OWN_GROUP`].
    pub own_group: bool,
    /// Adds [`SPARE`].
    pub spare: bool,
    /// Makes the agent's PostgreSQL account a superuser.
    pub superuser: bool,
    /// Gives the account the REPLICATION attribute.
    pub replication: bool,
    /// Allows the account to set `session_replication_role`.
    pub replication_role: bool,
    /// Adds a streaming replica, which serves as the reader endpoint.
    pub reader: bool,
    /// Makes the server also accept connections without TLS.
    pub plain_text: bool,
}

/// One registry node, one external group on a provider's server, and a backup store in each region.
pub struct External {
    pub fleet: Fleet,
    pub provider: Provider,
    /// The server's objects before any agent connected to it.
    before: BTreeSet<String>,
}

impl External {
    pub async fn start(options: Options) -> Result<External> {
        External::start_with(options, Fleet::builder().direct()).await
    }

    /// Like `start`, but takes a builder, so that a test can add settings, environment variables or fault proxies.
    pub async fn start_with(options: Options, builder: Builder) -> Result<External> {
        let provider = Provider::start(provider::Options {
            superuser: options.superuser,
            replication: options.replication,
            replication_role: options.replication_role,
            replica: options.reader,
            plain_text: options.plain_text,
            ..Default::default()
        });
        let builder = builder.nodes(1).regions([REGION, OWN_REGION]);
        let builder = builder.own_groups(options.own_group.then_some(OWN_REGION));
        let (provider, mut fleet) = tokio::try_join!(provider, builder.start())?;
        let before = provider.objects().await?;
        let address = provider.address();
        fleet.add_external_agent(AGENT, REGION, GROUP, &address).await?;
        if options.spare {
            fleet.add_external_agent(SPARE, REGION, GROUP, &address).await?;
        }
        fleet.add_backup_stores(0).await?;
        Ok(External { fleet, provider, before })
    }

    /// Returns a helper that runs the CLI as the fleet's admin.
    pub fn admin(&self) -> Result<Admin<'_>> {
        Admin::of(&self.fleet)
    }

    /// Pushes the channel `app` with the table [`PATIENT`], and onboards these tenants on the external group.
    /// [`Channel::sql`] does not work on an external group; use [`External::sql`].
    pub async fn app(&self, slugs: &[&str]) -> Result<Channel<'_>> {
        let app = Channel::new(&self.fleet, "app", &[("1_init.sql", PATIENT)]).await?;
        app.onboard(REGION, slugs).await?;
        Ok(app)
    }

    /// A tenant's id, which is the name of its database.
    pub fn id(&self, slug: &str) -> Result<String> {
        let tenant = self.admin()?.json(&format!("tenant get {slug}"), 0)?;
        Ok(tenant["id"].as_str().context("a tenant without an id")?.to_owned())
    }

    /// Runs SQL in a tenant's database on the external server, as the provider's superuser.
    pub async fn sql(&self, slug: &str, sql: &str) -> Result<String> {
        self.provider.sql(&self.id(slug)?, sql).await
    }

    /// Checks that the server's original objects are unchanged, and that nothing was added inside its original
    /// databases.
    pub async fn expect_foreign_unchanged(&self) -> Result<()> {
        let now = self.provider.objects().await?;
        let changed: Vec<_> = self.before.difference(&now).collect();
        let added = now.difference(&self.before);
        let added: Vec<_> = added.filter(|line| line.starts_with("in ")).collect();
        ensure!(
            changed.is_empty() && added.is_empty(),
            "changed or removed: {changed:#?}\nadded: {added:#?}"
        );
        Ok(())
    }
}
