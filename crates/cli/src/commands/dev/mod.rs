//! `reeve dev`: runs a fleet on this machine until Ctrl-C.

mod external;
pub(crate) mod schemas;
mod service_environment;
mod sql_identity;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::builder::ArgPredicate;
use reeve_client::v1;
use reeve_local::{Fleet, RestartPolicy};
use tokio::signal::unix::{SignalKind, signal};

use self::external::External;
use self::schemas::{FolderArgs, SchemaArg, UserSchema};
use self::service_environment::ServiceEnvironment;
use crate::commands::demo::hospitals;
use crate::commands::demo::progress::ProgressDisplay;
use crate::context_file::sql_context;
use crate::context_file::{self, Contexts};
use crate::failure::Failure;

/// The name of this fleet's CLI context. `reeve` commands in other terminals use the context to reach the fleet.
const CONTEXT: &str = "dev";
/// The point-in-time recovery window, in days.
pub(crate) const PITR_DAYS: u32 = 7;

/// Options of the fleet.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Number of registry nodes
    #[arg(long, default_value_t = 3, value_name = "N")]
    pub nodes: u64,
    /// The regions, each of which gets an agent and a PostgreSQL server
    ///
    /// With --external or --postgres, the external server is in the first region, and the default is `vn`.
    #[arg(long, value_delimiter = ',', default_value = "vn,eu", value_name = "NAMES")]
    #[arg(
        default_value_if("external", "true", "vn"),
        default_value_if("postgres", ArgPredicate::IsPresent, "vn")
    )]
    pub regions: Vec<String>,
    /// Number of servers in each region's group, counting the primary and its standbys
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5))]
    pub members: u8,
    /// Number of sample tenants to create; with --postgres, the default is 0
    #[arg(long, default_value_t = 2, value_name = "N")]
    #[arg(default_value_if("postgres", ArgPredicate::IsPresent, "0"))]
    pub tenants: usize,
    /// Keep the fleet's data in this folder, and continue from it on the next start
    #[arg(long, value_name = "DIR")]
    pub persist: Option<PathBuf>,
    /// Push your migration folder as channel NAME, or as `app` if NAME is omitted
    ///
    /// If you repeat this option, the sample tenants use the first folder.
    #[arg(long, value_parser = schemas::parse, value_name = "[NAME=]DIR")]
    pub schema: Vec<SchemaArg>,
    /// How to read the first schema.
    #[command(flatten)]
    pub folder: FolderArgs,
    /// Folder with the example schemas `ehr` and `ehr-broken`, instead of the built-in ones
    #[arg(long, value_name = "DIR")]
    pub examples: Option<PathBuf>,
    /// Start a PostgreSQL server that imitates a cloud provider's managed server
    ///
    /// The agent connects to it over TLS, and has no superuser account.
    #[arg(long, conflicts_with_all = ["postgres", "members"])]
    pub external: bool,
    /// Keep the tenants in this running server, such as postgres://USER@localhost:5432
    ///
    /// The password may be in the URL, or come from PGPASSWORD, ~/.pgpass or a prompt. For a server on another
    /// machine, add ?sslrootcert=FILE or ?sslrootcert=system to the URL.
    #[arg(long, value_name = "URL", conflicts_with = "members")]
    pub postgres: Option<String>,
    /// Send roles' passwords to the --postgres server as plain text, if it refuses hashed passwords, as Neon does
    #[arg(long, requires = "postgres")]
    pub plain_passwords: bool,
    /// Clean up the --postgres server instead of starting a fleet
    ///
    /// This removes the databases and roles that were left behind when an earlier `reeve dev` was killed.
    /// Databases that it had adopted are released, not dropped.
    #[arg(long, requires = "postgres", conflicts_with = "persist")]
    pub clean: bool,
    /// With --clean, also remove the data of persisted fleets whose folder is gone
    #[arg(long, requires = "clean")]
    pub force: bool,
}

impl Args {
    fn has_external_group(&self) -> bool {
        self.external || self.postgres.is_some()
    }
}

/// Starts the fleet, waits for Ctrl-C, and shuts the fleet down.
pub async fn run(args: Args) -> Result<(), Failure> {
    if let Some(url) = args.postgres.as_ref().filter(|_| args.clean) {
        return external::clean(url, args.force).await;
    }
    args.persist.as_deref().map_or(Ok(()), check_not_moved)?;
    let schemas = schemas::read(&args.schema, &args.folder)?;
    let mut external = External::prepare(&args).await?;
    let ran = run_fleet(&args, &schemas, external.as_mut()).await;
    let ran = ran.map_err(Failure::from);
    let Some(external) = external else {
        return ran;
    };
    match (ran, external.finish().await) {
        (Err(first), Err(second)) => {
            say!("error: {first}");
            Err(second)
        }
        (ran, finished) => ran.and(finished),
    }
}

/// Refuses a `--persist` folder that was moved or copied. A fleet's configuration holds absolute paths, so a fleet
/// started from a copy would use the data in the original folder.
fn check_not_moved(dir: &Path) -> Result<(), Failure> {
    let config = std::fs::read_to_string(dir.join("n1/registry.toml")).unwrap_or_default();
    let config: toml::Table = config.parse().unwrap_or_default();
    let data_dir = config.get("data_dir").and_then(toml::Value::as_str);
    match data_dir.and_then(|path| Path::new(path).ancestors().nth(2)) {
        Some(home) if home.canonicalize().ok() != dir.canonicalize().ok() => {
            let what = format!("the fleet cannot run from {}", dir.display());
            let why = format!("it was moved or copied from {}", home.display());
            Err(Failure::usage(what, why).fix("move it back, or name an empty folder to start a new fleet"))
        }
        _ => Ok(()),
    }
}

async fn run_fleet(args: &Args, schemas: &[UserSchema], external: Option<&mut External>) -> Result<()> {
    let before = Contexts::load(&context_file::path()?)?;
    let end = shutdown_signal();
    tokio::pin!(end);
    let mut fleet = tokio::select! {
        started = start(args) => started?,
        signal = &mut end => return signal,
    };
    let served = tokio::select! {
        failed = serve(&mut fleet, args, schemas, external) => failed,
        signal = &mut end => signal,
    };
    say!("\nstopping…");
    for warning in fleet.shutdown_with_warnings().await.context("stopping the fleet")? {
        say!("warning: {warning}");
    }
    context_file::forget(&sql_context(CONTEXT), before.clone())?;
    context_file::forget(CONTEXT, before)?;
    match &args.persist {
        Some(dir) => say!("kept in {}", dir.display()),
        None if args.postgres.is_some() => say!("the fleet has stopped, and its files are deleted"),
        None => say!("the fleet has stopped, and its data is deleted"),
    }
    served
}

/// Waits for a signal to shut down, from the terminal or a service manager.
pub(crate) async fn shutdown_signal() -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

async fn start(args: &Args) -> Result<Fleet> {
    let mut builder = schemas::with_examples(Fleet::builder(), args.examples.as_deref(), &args.schema)?
        .nodes(args.nodes)
        .regions(args.regions.clone())
        .members(args.members.into())
        .registry_backups()
        .restart(RestartPolicy::Always)
        .on_stage(stage_done);
    if args.has_external_group() {
        builder = builder.own_groups(args.regions.iter().skip(1).map(String::as_str));
    }
    if let Some(dir) = &args.persist {
        builder = builder.dir(dir);
    }
    builder.start().await.context("starting the fleet")
}

/// Prepares the fleet for use and then waits forever. Returns only if the preparation fails.
async fn serve(
    fleet: &mut Fleet,
    args: &Args,
    schemas: &[UserSchema],
    mut external: Option<&mut External>,
) -> Result<()> {
    fleet.add_backup_stores(PITR_DAYS).await?;
    let region = args.regions.first().context("there is no region")?;
    if let Some(external) = &mut external {
        external.attach(fleet, region).await?;
    }
    let (fleet, external) = (&*fleet, external.as_deref());
    for schema in schemas {
        let begun = Instant::now();
        schema.push(fleet).await?;
        stage_done(&format!("schema {} pushed", schema.channel), begun.elapsed());
    }
    let channel = schemas.first().map_or("ehr", |schema| &schema.channel);
    match onboard_samples(fleet, args, channel).await {
        Err(error) if schemas.is_empty() && args.examples.is_some() => say!("  warning: {error:#}"),
        other => other?,
    }
    let renew = sql_identity::enroll(fleet, &sql_context(CONTEXT)).await;
    let renew = renew.context("enrolling the identity for `reeve psql`")?;
    let environment = service_environment::prepare(fleet, &sql_context(CONTEXT)).await;
    let environment = environment.context("preparing the environment for services")?;
    let files = fleet.admin_files();
    context_file::write(CONTEXT, &fleet.addresses(), &files.ca, &files.cert, &files.key)?;
    let tenants = tenants(fleet).await?;
    let sample = tenants.iter().find(|tenant| {
        tenant.state() == v1::tenant::State::Active
            && tenant.schema.as_ref().is_some_and(|schema| schema.channel == channel)
    });
    let sample = sample.map(|tenant| tenant.slug.as_str());
    banner(fleet, external, channel, sample, &environment, sign_in_link(fleet).await);
    renew.await;
    std::future::pending().await
}

/// Onboards the sample tenants, except those that an earlier run in the same folder has created.
async fn onboard_samples(fleet: &Fleet, args: &Args, channel: &str) -> Result<()> {
    let mut wanted = hospitals::draw(args.tenants, &args.regions);
    let present = tenants(fleet).await?;
    wanted.retain(|hospital| present.iter().all(|tenant| tenant.slug != hospital.slug));
    if !wanted.is_empty() {
        let begun = Instant::now();
        hospitals::onboard_all(fleet.api(), &mut wanted, channel, &ProgressDisplay::new()).await?;
        stage_done(&format!("{} tenants onboarded", wanted.len()), begun.elapsed());
    }
    Ok(())
}

async fn tenants(fleet: &Fleet) -> Result<Vec<v1::Tenant>> {
    let request = v1::ListTenantsRequest { page_size: 1000, ..Default::default() };
    Ok(fleet.api().tenants().list_tenants(request).await?.into_inner().tenants)
}

/// Creates a sign-in link for the console, or returns `None` if the call fails.
async fn sign_in_link(fleet: &Fleet) -> Option<String> {
    let ttl = Duration::from_millis(reeve_domain::access::identity::session::LINK_TTL_MS_MAX);
    let request = v1::CreateSignInLinkRequest { ttl: Some(reeve_convert::time::duration(ttl)) };
    let mut client = fleet.nodes().first()?.api().identities();
    let link = client.create_sign_in_link(request).await.ok()?.into_inner();
    Some(format!("{}{}", link.url, link.token))
}

fn stage_done(stage: &str, took: Duration) {
    say!("  ✓ {stage:<24} {:>5.1} s", took.as_secs_f64());
}

fn banner(
    fleet: &Fleet,
    external: Option<&External>,
    channel: &str,
    sample: Option<&str>,
    environment: &ServiceEnvironment,
    link: Option<String>,
) {
    say!("\n  WARNING: for development only. Every key of this fleet is on this machine.\n");
    say!("  gRPC      {}", fleet.addresses().join("  "));
    if let Some(node) = fleet.nodes().first() {
        say!("  web       {}", node.web_url());
    }
    for agent in fleet.agents() {
        let location = match external.filter(|_| agent.is_external()) {
            Some(external) => format!("{} (an external group)", external.location()),
            None => format!("127.0.0.1:{}", agent.postgres().advertised_port()),
        };
        say!("  postgres  {} at {location}", agent.name());
    }
    say!("  files     {}", fleet.dir().display());
    if let Some(external) = external {
        external.describe();
    }
    if let Some(link) = link {
        say!("\n  Sign in to the console (once, within 15 minutes; `reeve console` prints a new link):");
        say!("    {link}");
    }
    if let Some(agent) = fleet.agents().iter().find(|agent| !agent.is_external()) {
        say!("\n  As the owner of {}'s PostgreSQL:", agent.name());
        say!("    {}", agent.postgres().psql_hint());
    }
    environment.print();
    let agents = fleet.agents();
    let first = agents.iter().find(|agent| agent.is_external()).or(agents.first());
    let region = first.map_or("vn", |agent| agent.region());
    let tenant = sample.unwrap_or("my-clinic");
    say!("\n  Try in another terminal:");
    say!("    reeve cluster status");
    say!("    reeve tenant ls");
    say!(
        "    reeve tenant create my-clinic --domain my-clinic.example --region {region} --channel {channel}"
    );
    say!("    reeve resolve my-clinic.example --explain");
    if let Some(standby) = fleet.agents().iter().find(|agent| agent.group() != agent.name()) {
        say!("    reeve group get {}", standby.group());
        say!("    reeve group switchover {}", standby.group());
    }
    say!("    reeve backup create {tenant}");
    say!("    reeve op ls");
    say!("    reeve audit tail");
    say!("    reeve url {tenant}");
    say!("    reeve psql {tenant}");
    say!("\n  Press Ctrl-C to stop.");
}
