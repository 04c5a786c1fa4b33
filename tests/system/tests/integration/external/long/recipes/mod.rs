//! Follows each recipe of docs/guides/managed-providers.md on a local imitation of its provider.

mod imitations;

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, docs, until};

use self::imitations::{CUSTOMER, Imitation, Server};
use crate::external::join::Running;
use crate::external::life_cycle::{expect_names, write};
use crate::external::{Channel, PATIENT, TIMEOUT};
use crate::fixtures::admin::Admin;
use crate::fixtures::reeve_program;

const PASSWORD: &str = "only-for-this-test";
/// Long enough for several rounds of every periodic check, which run once a second here.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread")]
async fn each_recipe_serves_a_tenant_through_a_rollout_a_rotation_and_a_restore() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/postgres.sh");
    let found = Command::new(script).output()?;
    if found.status.code() == Some(3) {
        return Ok(reeve_support::skip("install postgresql-18 or micromamba")?);
    }
    ensure!(found.status.success(), "{found:?}");
    let bin_dir = String::from_utf8(found.stdout)?.trim().to_owned();
    let builder = Fleet::builder().direct().nodes(1).regions(imitations::ALL.map(|one| one.name));
    let fleet = builder.own_groups(None::<&str>).start().await?;
    for imitation in &imitations::ALL {
        let server = Server::start(imitation, &bin_dir).await.context(imitation.name)?;
        let site = Site { fleet: &fleet, imitation, server, bin_dir: &bin_dir, dir: tempfile::tempdir()? };
        site.follow_recipe().await.context(imitation.name)?;
    }
    fleet.shutdown().await
}

/// One provider's server, and the machine of its agent.
struct Site<'a> {
    fleet: &'a Fleet,
    imitation: &'a Imitation,
    server: Server,
    bin_dir: &'a str,
    dir: tempfile::TempDir,
}

impl Site<'_> {
    async fn follow_recipe(&self) -> Result<()> {
        let (name, page) = (self.imitation.name, docs::read("guides/managed-providers.md")?);
        let heading = format!("{}\n", self.imitation.heading);
        let recipe =
            page.split("\n## ").find(|section| section.starts_with(&heading)).context("no recipe")?;
        fs::write(self.path("password"), PASSWORD)?;
        if let Some((right, wrong, texts)) = self.imitation.mistake {
            let (has_joined, output) = self.join(&recipe.replace(right, wrong), "mistaken").await?;
            ensure!(!has_joined && texts.iter().all(|text| output.contains(text)), "{output}");
            self.server.provider.sql("postgres", "DROP ROLE reeve").await?;
        }
        let (has_joined, output) = self.join(recipe, name).await?;
        ensure!(has_joined && output.contains("rotated, dumped and removed"), "{output}");

        let agent = self.start_agent().await?;
        self.serve_a_tenant().await?;
        // Let the suspension take effect.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let before = self.server.refusals()?;
        drop(agent);
        let _agent = self.start_agent().await?;
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        let after = self.server.refusals()?;
        let new: Vec<_> = after.iter().filter(|line| !before.contains(line)).collect();
        ensure!(new.is_empty(), "an agent that only started and idled provoked errors: {new:#?}");
        ensure!(!after.iter().any(|line| line.contains("authentication failed")), "{after:#?}");
        if name == "supabase" {
            self.kill_a_trial().await.context("a killed trial")?;
        }
        Ok(())
    }

    /// Runs the recipe's SQL and its invitation, with local addresses and files. Returns whether the agent has joined,
    /// and the output of `host join`.
    async fn join(&self, recipe: &str, agent: &str) -> Result<(bool, String)> {
        let sql = block(recipe, "sql", 0)?.replace('…', PASSWORD);
        self.server.provider.sql("postgres", &format!("SET SESSION AUTHORIZATION {CUSTOMER}; {sql}")).await?;
        let (name, host) = (self.imitation.name, self.imitation.host);
        let mut words = format!(
            "host invite agent 127.0.0.1 --name {agent} --region {name} --group {name} --http 127.0.0.1:0 \
             --out {agent}.invitation"
        );
        let written = block(recipe, "sh", self.imitation.invitation)?.split_whitespace();
        let written = written.skip_while(|word| *word != "--external").take_while(|word| *word != "|");
        let mut previous = "";
        for word in written.filter(|word| *word != "\\") {
            let local = match previous {
                "--external" => format!("postgres://reeve@{host}:{}", self.server.port),
                "--reader" => {
                    format!("{host}:{}", self.server.provider.replica().context("no replica")?.port())
                }
                "--server-ca" if word != "system" => self.server.ca_file().display().to_string(),
                "--password-file" => self.path("password").display().to_string(),
                _ => word.to_owned(),
            };
            words += &format!(" {local}");
            previous = word;
        }
        let admin = Admin::of(self.fleet)?;
        let mut invite = admin.command(&words);
        if words.contains("--server-ca system") {
            invite.env("SSL_CERT_FILE", self.server.ca_file());
        }
        let invited = invite.current_dir(self.dir.path()).output()?;
        ensure!(invited.status.success(), "{invited:?}");

        let mut join = self.command(reeve_program())?;
        join.args(["host", "join", &format!("{agent}.invitation"), "--dir", agent]);
        let ran = join.env("REEVE_CONFIG", self.path("config.toml")).output()?;
        let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
        Ok((ran.status.success(), output.split_whitespace().collect::<Vec<_>>().join(" ")))
    }

    /// Takes a tenant through its life, and leaves it suspended.
    async fn serve_a_tenant(&self) -> Result<()> {
        let name = self.imitation.name;
        let app = Channel::new(self.fleet, name, &[("1_init.sql", PATIENT)]).await?;
        let store = self.fleet.dir().join(format!("store-{name}"));
        fs::create_dir_all(&store)?;
        app.expect(&format!("backup store add {} --region {name} --pitr-days 0", store.display()), 0, &[])?;
        app.expect("backup policy --every off", 0, &[])?;
        app.onboard(name, &[name]).await?;
        write(&app, name, "An").await?;
        app.roll_out(&[("2_ward.sql", "CREATE TABLE ward (id int PRIMARY KEY);")], "", 0, &[])?;
        app.expect(&format!("secret rotate {name}"), 0, &[])?;
        app.expect(&format!("backup create {name}"), 0, &[])?;
        write(&app, name, "Binh").await?;
        app.expect(&format!("restore {name} --backup latest --confirm {name}"), 0, &[])?;
        expect_names(&app, name, "An").await?;
        app.expect_versions(&format!("{name}=2"))?;
        app.expect(&format!("tenant suspend {name}"), 0, &[]).map(drop)
    }

    /// A killed trial's remains cause no finding, and two later checks at the same time remove them.
    async fn kill_a_trial(&self) -> Result<()> {
        let provider = &self.server.provider;
        let names = "SELECT datname FROM pg_database UNION SELECT rolname FROM pg_roles ORDER BY 1";
        let before = provider.sql("postgres", names).await?;
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = --version ] && exec {}/pg_dump --version\nkill -9 $PPID\n",
            self.bin_dir
        );
        fs::write(self.path("pg_dump"), script)?;
        fs::set_permissions(self.path("pg_dump"), Permissions::from_mode(0o755))?;
        let bin_dir = format!("postgres.bin_dir={}", self.dir.path().display());
        let killed = self.agent()?.args(["--set", &bin_dir, "check"]).output()?;
        ensure!(killed.status.code().is_none(), "{killed:?}");

        let after = provider.sql("postgres", names).await?;
        let remains: Vec<&str> = after.lines().filter(|name| !before.contains(name)).collect();
        ensure!(remains.iter().any(|name| name.starts_with("t_")), "{after}");
        tokio::time::sleep(SEVERAL_ROUNDS).await;
        let (_, report) = Admin::of(self.fleet)?.code_and_output("isolation report --closed -o json")?;
        ensure!(report.contains("findings") && !remains.iter().any(|name| report.contains(name)), "{report}");

        let checks = [self.agent()?.arg("check").spawn()?, self.agent()?.arg("check").spawn()?];
        for mut check in checks {
            ensure!(check.wait()?.success(), "a check failed");
        }
        ensure!(provider.sql("postgres", names).await? == before, "the remains were not removed");
        Ok(())
    }

    async fn start_agent(&self) -> Result<Running> {
        let (log, mut command) = (self.path("agent.log"), self.agent()?);
        for key in ["isolation.every_s", "isolation.probe_every_s", "health.every_s"] {
            command.args(["--set", &format!("{key}=1")]);
        }
        let agent = Running(command.stderr(File::create(&log)?).spawn()?);
        until("the agent to act", TIMEOUT, async || {
            let log = fs::read_to_string(&log)?;
            ensure!(log.contains("this agent acts"), "{log}");
            let group = self.fleet.group(self.imitation.name).await?;
            let is_ready =
                group.members.iter().any(|one| one.state() == reeve_client::v1::member::State::Ready);
            Ok(is_ready.then_some(()))
        })
        .await?;
        Ok(agent)
    }

    fn agent(&self) -> Result<Command> {
        let mut command = self.command(&reeve_local::program("reeve-agent")?)?;
        command.arg("--config").arg(self.path(self.imitation.name).join("agent.toml"));
        Ok(command)
    }

    /// A command on the agent's machine, which has the client programs of the server's version.
    fn command(&self, program: &Path) -> Result<Command> {
        let mut command = Command::new(program);
        command
            .current_dir(self.dir.path())
            .env("PATH", format!("{}:{}", self.bin_dir, std::env::var("PATH")?));
        Ok(command)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

/// The content of one of a recipe's code blocks in this language.
fn block<'a>(recipe: &'a str, language: &str, index: usize) -> Result<&'a str> {
    let mut blocks = recipe.split("```").filter_map(|part| part.strip_prefix(language)?.strip_prefix('\n'));
    blocks.nth(index).with_context(|| format!("the recipe lacks a block of {language}"))
}
