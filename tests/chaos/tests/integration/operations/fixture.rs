//! A one-agent fleet whose agent can be paused at any point of any step, so that a process can be killed.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use reeve_client::grpc::reason;
use reeve_client::v1::{ErrorReason, Operation};
use reeve_domain::machine::operation::{Goal, Kind, StepAssignee, steps};
use reeve_domain::values::Name;
use reeve_local::{Builder, Fleet, tenants, until};

pub const TIMEOUT: Duration = Duration::from_secs(120);
pub const AGENT: &str = "vn-1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    Agent,
    Postgres,
    Leader,
}

/// One field of the matrix.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub step: &'static str,
    pub way: &'static str,
    pub moment: &'static str,
    pub victim: Victim,
}

impl Case {
    /// Everybody is killed around each step of an operation that an agent carries out.
    pub fn forth(kind: Kind) -> Vec<Case> {
        Case::all(goals(kind), "forward")
    }

    /// The same on the way back, which is over what leaves something; that nothing is left of a new tenant is proved.
    pub fn back(kind: Kind) -> Vec<Case> {
        let goals = goals(kind).into_iter().rev();
        let proof = (kind == Kind::Onboard).then_some(Goal::ProveAbsence);
        Case::all(goals.filter(|goal| goal.leaves_something()).chain(proof), "undo")
    }

    fn all(goals: impl IntoIterator<Item = Goal>, way: &'static str) -> Vec<Case> {
        const ANYBODY: [Victim; 3] = [Victim::Agent, Victim::Postgres, Victim::Leader];
        let mut all = Vec::new();
        for step in goals.into_iter().map(Goal::as_str) {
            // Whether an outcome is in the journal yet is nothing to anybody but the agent.
            let moments: [(_, &[Victim]); 3] =
                [("before", &ANYBODY), ("after", &[Victim::Agent]), ("journaled", &ANYBODY)];
            for (moment, victims) in moments {
                all.extend(victims.iter().map(|victim| Case { step, way, moment, victim: *victim }));
            }
        }
        all
    }

    /// Whether what follows its step is the registry's own, or nothing.
    pub fn is_last_of(&self, kind: Kind) -> bool {
        goals(kind).last().is_some_and(|last| last.as_str() == self.step)
    }

    pub fn name(&self) -> String {
        let victim = format!("{:?}", self.victim).to_lowercase();
        format!("{} {} {} {victim}", self.step, self.way, self.moment)
    }

    /// A tenant's name that says what was done to it, short enough for one.
    pub fn slug(&self) -> String {
        self.name().replace(&format!(" {}", self.way), "").replace(['_', ' '], "-")
    }
}

/// The steps of an operation that are an agent's, as the domain says.
fn goals(kind: Kind) -> Vec<Goal> {
    let agent = Name::parse(AGENT).unwrap();
    let steps = steps(kind, &agent).into_iter();
    let its = steps.filter(|step| step.addressee != StepAssignee::Registry);
    its.map(|step| step.goal).collect()
}

/// A fleet of one agent that can be held still.
pub struct PausableFleet {
    pub fleet: Fleet,
    folder: tempfile::TempDir,
    /// What the first tenant's book of migrations says; all others' must say the same.
    pub first: std::sync::OnceLock<String>,
    /// The tenants that were deleted, or whose creation was undone.
    pub gone: std::sync::Mutex<Vec<String>>,
    /// A service that may ask for every tenant's password.
    service: tokio::sync::OnceCell<reeve_client::Fleet>,
}

impl PausableFleet {
    pub async fn start() -> Result<PausableFleet> {
        PausableFleet::in_fleet(Fleet::builder()).await
    }

    /// With nodes of the caller's.
    pub async fn in_fleet(fleet: Builder) -> Result<PausableFleet> {
        let folder = tempfile::tempdir()?;
        let examples = reeve_local::examples_dir()?;
        let fleet = fleet
            .regions(["vn"])
            .schema("ehr", examples.join("ehr"))
            .schema("ehr-broken", examples.join("ehr-broken"))
            .agent_env("REEVE_HOLD", &folder.path().to_string_lossy())
            .start()
            .await?;
        Ok(PausableFleet {
            fleet,
            folder,
            first: Default::default(),
            gone: Default::default(),
            service: Default::default(),
        })
    }

    /// A service that may ask for every tenant's password.
    pub async fn service(&self) -> Result<&reeve_client::Fleet> {
        let enrolled = || self.fleet.service_client("looking", &[]);
        self.service.get_or_try_init(enrolled).await
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// From now on the agent stops at that moment.
    pub fn hold(&self, case: &Case) -> Result<()> {
        let moment = format!("{} {} {}", case.step, case.way, case.moment);
        Ok(std::fs::write(self.file("at"), moment)?)
    }

    /// Waits until the agent stands still.
    pub async fn is_there(&self) -> Result<()> {
        until("the agent to come there", TIMEOUT, async || Ok(self.file("here").exists().then_some(()))).await
    }

    /// Lets the agent go on from where it stands, up to another moment.
    pub fn go_on_to(&self, case: &Case) -> Result<()> {
        std::fs::remove_file(self.file("here"))?;
        self.hold(case)
    }

    /// Lets the agent go on, and holds it no more.
    pub fn release(&self) -> Result<()> {
        std::fs::remove_file(self.file("here"))?;
        Ok(std::fs::remove_file(self.file("at"))?)
    }

    /// Kills the victim while the agent stands still, lets it go on, and has the victim come back.
    pub async fn inject(&self, case: &Case) -> Result<()> {
        self.is_there().await?;
        let agent = self.fleet.agent(AGENT)?;
        match case.victim {
            Victim::Agent => {
                agent.kill9()?;
                self.release()?;
                agent.start()?;
            }
            Victim::Postgres => {
                agent.postgres().kill9()?;
                self.release()?;
            }
            Victim::Leader => {
                let leader = self.fleet.leader().await?;
                leader.kill9()?;
                self.release()?;
                leader.start()?;
            }
        }
        Ok(())
    }

    /// Kills somebody at once, and has whoever it was come back.
    pub async fn kill(&self, victim: Victim) -> Result<()> {
        let agent = self.fleet.agent(AGENT)?;
        match victim {
            Victim::Agent => {
                agent.kill9()?;
                agent.start()?;
            }
            Victim::Postgres => agent.postgres().kill9()?,
            Victim::Leader => {
                let leader = self.fleet.leader().await?;
                leader.kill9()?;
                leader.start()?;
            }
        }
        self.fleet.wait_whole().await
    }

    pub async fn ended(&self, id: &str) -> Result<Operation> {
        let ended = tenants::ended(self.fleet.api(), id, TIMEOUT).await?;
        // Who was killed is back before the next one is.
        self.fleet.wait_whole().await?;
        Ok(ended)
    }

    pub async fn ask(&self, database: &str, sql: &str) -> Result<String> {
        let postgres = self.fleet.agent(AGENT)?.postgres();
        until("PostgreSQL to answer", TIMEOUT, async || Ok(postgres.ask(database, sql).await.ok())).await
    }

    /// Orders a tenant, once the group is known to have come back from what was done to it last.
    pub async fn create(&self, slug: &str, channel: &str) -> Result<Operation> {
        until("room for a tenant", TIMEOUT, async || {
            let order = tenants::order(slug, &format!("{slug}.example"), "vn", channel);
            match self.fleet.api().tenants().create_tenant(order).await {
                Ok(answer) => Ok(Some(answer.into_inner().operation.context("no operation")?)),
                Err(refused) if reason(&refused) == Some(ErrorReason::NoCapacity) => Ok(None),
                Err(refused) => Err(refused.into()),
            }
        })
        .await
    }
}
