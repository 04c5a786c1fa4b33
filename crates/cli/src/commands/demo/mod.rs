//! `reeve demo`: starts a fleet, onboards eight hospitals, injects failures and reports the results.
//!
//! ```text
//! fleet ─► hospitals ─► patients ─► clinic ─► leader_kill ─► onboarding_faults ─► isolation
//!       ─► rollout ─► restore ─► billing ─► moving ─► failover ─► audit_log
//! ```
//! With `--schema`, the demo runs the stage `tables` instead of `patients` and `clinic`, and skips `rollout`,
//! `restore`, `billing` and `moving`.
//!
//! The demo needs no input. Each stage checks one property. If a check fails, the demo stops with a message. The demo
//! never leaves a process running.

mod clinic;
pub mod hospitals;
mod patients;
pub mod progress;
mod report;
mod scenes;
mod tables;

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail};
use reeve_local::{Clinic, Fleet, RestartPolicy, tenants};

use self::hospitals::Hospital;
use self::progress::ProgressDisplay;
use self::report::DemoReport;
use crate::commands::dev::schemas::{self, FolderArgs, SchemaArg, UserSchema};
use crate::commands::dev::{PITR_DAYS, shutdown_signal};
use crate::failure::Failure;

/// Options of the demonstration.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Onboard the hospitals with the schema in your migration folder
    ///
    /// The demo then skips the stages that need the example's tables.
    #[arg(long, value_parser = schemas::parse, conflicts_with_all = ["patients", "clinic"], value_name = "[NAME=]DIR")]
    pub schema: Option<SchemaArg>,
    /// Options for reading the `--schema` folder.
    #[command(flatten)]
    pub folder: FolderArgs,
    /// Folder with the example schemas `ehr` and `ehr-broken`, instead of the built-in ones
    #[arg(long, value_name = "DIR")]
    pub examples: Option<PathBuf>,
    /// Patients that each hospital gets
    #[arg(long, default_value_t = 500, value_name = "N")]
    pub patients: usize,
    /// Include the example web service `clinic` in the demo; PATH is its executable
    #[arg(long, value_name = "PATH")]
    pub clinic: Option<PathBuf>,
}

const HOSPITALS: usize = 8;

/// The state that all stages share.
struct Demo {
    fleet: Fleet,
    /// The client that an application serving all hospitals would use.
    service: reeve_client::Fleet,
    hospitals: Vec<Hospital>,
    /// The user's schema, which the hospitals get instead of the example.
    schema: Option<UserSchema>,
    show: DemoReport,
    patients: usize,
    /// The web service's executable, if the demo includes that stage.
    program: Option<PathBuf>,
    clinic: Option<Clinic>,
}

/// Runs the demo.
pub async fn run(args: Args) -> Result<(), Failure> {
    let schema = schemas::read(args.schema.as_slice(), &args.folder)?.pop();
    Ok(run_tour(&args, schema).await?)
}

async fn run_tour(args: &Args, schema: Option<UserSchema>) -> Result<()> {
    let end = shutdown_signal();
    tokio::pin!(end);
    let mut tour = tokio::select! {
        begun = Demo::begin(args, schema) => begun.context("starting the fleet")?,
        _ = &mut end => bail!("interrupted"),
    };
    let played = tokio::select! {
        played = tour.play() => played,
        _ = &mut end => Err(anyhow!("interrupted")),
    };
    let Demo { fleet, service, show, clinic, .. } = tour;
    drop(clinic);
    service.close().await;
    let left = fleet.shutdown().await;
    played?;
    left.context("stopping the fleet")?;
    show.end();
    Ok(())
}

impl Demo {
    async fn begin(args: &Args, schema: Option<UserSchema>) -> Result<Demo> {
        let mut show = DemoReport::new();
        let regions = ["vn".to_owned(), "eu".to_owned()];
        show.stage("A fleet: three registry nodes, two regions, an agent and a PostgreSQL in each");
        let fleet = schemas::with_examples(Fleet::builder(), args.examples.as_deref(), &[])?
            .cluster("demo")
            .regions(regions.clone())
            .restart(RestartPolicy::Agents)
            .on_stage(|stage, took| report::say(format!("{stage} after {:.1} s", took.as_secs_f64())))
            .start()
            .await?;
        fleet.add_backup_stores(PITR_DAYS).await?;
        show.row("fleet ready", "3 nodes, 2 agents, 2 PostgreSQL");
        let service = fleet.service_client("ehr", &[]).await?;
        let hospitals = hospitals::draw(HOSPITALS, &regions);
        Ok(Demo {
            fleet,
            service,
            hospitals,
            schema,
            show,
            patients: args.patients,
            program: args.clinic.clone(),
            clinic: None,
        })
    }

    async fn play(&mut self) -> Result<()> {
        self.onboard().await.context("onboarding the hospitals")?;
        if self.schema.is_some() {
            self.tables().await.context("listing the tables")?;
        } else {
            self.patients().await.context("writing and counting the patients")?;
            self.clinic().await.context("testing the web service")?;
        }
        self.storm().await.context("killing the leader")?;
        self.trouble().await.context("injecting failures")?;
        self.walls().await.context("testing tenant isolation")?;
        if self.schema.is_none() {
            self.rollout().await.context("rolling out a migration")?;
            self.restore().await.context("restoring a hospital")?;
            self.billing().await.context("streaming visits to billing")?;
            self.move_hospital().await.context("moving a hospital")?;
        }
        self.failover().await.context("simulating the loss of a primary's host")?;
        self.chain().await.context("verifying the audit log")
    }

    fn channel(&self) -> &str {
        self.schema.as_ref().map_or("ehr", |schema| &schema.channel)
    }

    async fn onboard(&mut self) -> Result<()> {
        let what = if self.schema.is_some() { "your schema" } else { "the whole EHR schema" };
        self.show.stage(&format!("Eight hospitals, each with a database of its own and {what}"));
        if let Some(schema) = &self.schema {
            schema.push(&self.fleet).await?;
        }
        let channel = self.channel().to_owned();
        hospitals::onboard_all(self.fleet.api(), &mut self.hospitals, &channel, &ProgressDisplay::new())
            .await?;
        for hospital in &self.hospitals {
            tenants::wait_resolved(&self.service, &hospital.domain).await?;
        }
        self.show.row("hospitals onboarded", format!("{} in 2 regions", self.hospitals.len()));
        Ok(())
    }
}
