//! A fleet with one agent. A test can pause the agent at any failpoint of any step, and kill a process at exactly that
//! moment.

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

/// One cell of the test matrix: a failpoint, and the process to kill there.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub step: &'static str,
    pub way: &'static str,
    pub moment: &'static str,
    pub victim: Victim,
}

impl Case {
    /// The cases for an operation that is not rolled back. They kill each victim before and after each of the agent's
    /// steps.
    pub fn forth(kind: Kind) -> Vec<Case> {
        Case::all(goals(kind), "forward")
    }

    /// The cases for a rollback. They cover the steps that have something to undo, in reverse order. For an
    /// onboarding, they also cover the final check that nothing is left.
    pub fn back(kind: Kind) -> Vec<Case> {
        let goals = goals(kind).into_iter().rev();
        let proof = (kind == Kind::Onboard).then_some(Goal::ProveAbsence);
        Case::all(goals.filter(|goal| goal.leaves_something()).chain(proof), "undo")
    }

    fn all(goals: impl IntoIterator<Item = Goal>, way: &'static str) -> Vec<Case> {
        const ANYBODY: [Victim; 3] = [Victim::Agent, Victim::Postgres, Victim::Leader];
        let mut all = Vec::new();
        for step in goals.into_iter().map(Goal::as_str) {
            // At "after", the step is done but the agent has not journaled it yet. Kill only the agent there. For the
            // other victims, "after" is no different from "journaled".
            let moments: [(_, &[Victim]); 3] =
                [("before", &ANYBODY), ("after", &[Victim::Agent]), ("journaled", &ANYBODY)];
            for (moment, victims) in moments {
                all.extend(victims.iter().map(|victim| Case { step, way, moment, victim: *victim }));
            }
        }
        all
    }

    /// Whether this case's failpoint is in the last step that the agent runs for this kind of operation.
    pub fn is_last_of(&self, kind: Kind) -> bool {
        goals(kind).last().is_some_and(|last| last.as_str() == self.step)
    }

    pub fn name(&self) -> String {
        let victim = format!("{:?}", self.victim).to_lowercase();
        format!("{} {} {} {victim}", self.step, self.way, self.moment)
    }

    /// A slug that describes this case, shortened to fit the length limit.
    pub fn slug(&self) -> String {
        self.name().replace(&format!(" {}", self.way), "").replace(['_', ' '], "-")
    }
}

/// The steps that the agent runs in this kind of operation, as the domain crate defines them.
fn goals(kind: Kind) -> Vec<Goal> {
    let agent = Name::parse(AGENT).unwrap();
    let steps = steps(kind, &agent).into_iter();
    let its = steps.filter(|step| step.addressee != StepAssignee::Registry);
    its.map(|step| step.goal).collect()
}

/// A fleet with one agent that can be paused at a failpoint.
pub struct PausableFleet {
    pub fleet: Fleet,
    folder: tempfile::TempDir,
    /// The first tenant's migration history. Every other tenant must have the same history.
    pub first: std::sync::OnceLock<String>,
    /// The tenants that were deleted, or whose creation was undone.
    pub gone: std::sync::Mutex<Vec<String>>,
    /// A service that may fetch every tenant's password.
    service: tokio::sync::OnceCell<reeve_client::Fleet>,
}

impl PausableFleet {
    pub async fn start() -> Result<PausableFleet> {
        PausableFleet::in_fleet(Fleet::builder()).await
    }

    /// Starts the fleet with the caller's node settings.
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

    /// A service that may fetch every tenant's password.
    pub async fn service(&self) -> Result<&reeve_client::Fleet> {
        let enrolled = || self.fleet.service_client("looking", &[]);
        self.service.get_or_try_init(enrolled).await
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Makes the agent pause at this case's failpoint.
    pub fn hold(&self, case: &Case) -> Result<()> {
        let moment = format!("{} {} {}", case.step, case.way, case.moment);
        Ok(std::fs::write(self.file("at"), moment)?)
    }

    /// Waits until the agent has paused.
    pub async fn is_there(&self) -> Result<()> {
        until("the agent to reach the failpoint", TIMEOUT, async || {
            Ok(self.file("here").exists().then_some(()))
        })
        .await
    }

    /// Lets the paused agent continue to another failpoint.
    pub fn go_on_to(&self, case: &Case) -> Result<()> {
        std::fs::remove_file(self.file("here"))?;
        self.hold(case)
    }

    /// Clears the failpoint, and lets the agent continue.
    pub fn release(&self) -> Result<()> {
        std::fs::remove_file(self.file("here"))?;
        Ok(std::fs::remove_file(self.file("at"))?)
    }

    /// Kills the victim while the agent is paused, releases the agent, and restarts the victim.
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

    /// Kills the victim now, and waits until it has recovered.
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
        self.fleet.wait_all_ready().await
    }

    pub async fn ended(&self, id: &str) -> Result<Operation> {
        let ended = tenants::ended(self.fleet.api(), id, TIMEOUT).await?;
        // Let the victim recover before the next case kills a process.
        self.fleet.wait_all_ready().await?;
        Ok(ended)
    }

    pub async fn ask(&self, database: &str, sql: &str) -> Result<String> {
        let postgres = self.fleet.agent(AGENT)?.postgres();
        until("PostgreSQL to answer", TIMEOUT, async || Ok(postgres.ask(database, sql).await.ok())).await
    }

    /// Creates a tenant, retrying until the group has recovered from the last fault.
    pub async fn create(&self, slug: &str, channel: &str) -> Result<Operation> {
        until("the group to accept a tenant", TIMEOUT, async || {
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
