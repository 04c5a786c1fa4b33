//! Uses libfaketime to let months pass. Checks that users stay enrolled, and that a fleet recovers from a long
//! shutdown.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use reeve_cli::context_file::{Context as CliContext, Contexts};
use reeve_client::{Credentials, IdentityFiles};
use reeve_local::{Fleet, Node, program, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::fixtures::faketime::Clock;
use crate::fixtures::guide_steps::Step;
use crate::fixtures::reeve_program;

/// The tests in this file run the commands from these sections of the guides.
pub const SECTIONS: [&str; 2] = [LONG_SHUTDOWN, ADMIN_ACCESS];
pub(super) const LONG_SHUTDOWN: &str = "Start a fleet after a long shutdown";
pub(super) const ADMIN_ACCESS: &str = "Recover admin access";
const HOUR: u64 = 3_600;
pub(super) const DAY: u64 = 24 * HOUR;
const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_stay_enrolled_for_30_days_after_their_last_command() -> Result<()> {
    let builder = Fleet::builder().cluster("hospital").nodes(1).regions([""; 0]);
    let fleet = builder.direct().start().await?;
    let mut site = Site::of(&fleet)?;
    site.enroll("auditor", "vera", "")?;
    site.enroll("operator", "lan", "")?;
    site.ok("reeve context use hospital")?;
    ensure!(lifetime(&site.credentials("lan")?)? == 30 * DAY + HOUR);

    site.travel(9 * HOUR).await?;
    let at_once: Vec<_> =
        (0..8).map(|_| site.command("reeve whoami")?.spawn().context("spawn")).collect::<Result<_>>()?;
    for command in at_once {
        let output = command.wait_with_output()?;
        ensure!(output.status.success() && output.stderr.is_empty(), "{}", text(&output));
    }
    ensure!(site.audited("certificate.issue", "person/admin")? == 1);

    // The CLI cannot renew a certificate that shares a file with its key. Such a certificate must still work, and the
    // user must get a warning.
    site.travel(29 * DAY).await?;
    let vera = site.context("vera")?;
    let both = fs::read_to_string(&vera.cert)? + &fs::read_to_string(&vera.key)?;
    fs::write(site.path("both.pem"), &both)?;
    site.wait_for_check("--context vera").await?;
    let checked = site.ok("reeve cluster check --context vera --cert both.pem --key ./both.pem")?;
    for expected in ["your certificate expires in 2", "your certificate was not renewed"] {
        ensure!(checked.contains(expected), "{checked}");
    }
    ensure!(fs::read_to_string(site.path("both.pem"))? == both);
    let checked = site.ok("reeve cluster check --context vera")?;
    ensure!(
        checked.contains("person/admin expires in 3")
            && checked.contains("this is the last admin certificate to expire"),
        "{checked}"
    );
    ensure!(!checked.contains("your certificate"), "{checked}");

    site.travel(30 * DAY + 9 * HOUR).await?;
    site.ok("reeve whoami")?;
    site.fails("reeve whoami --context lan", "it expired at")?;
    // The registry also refuses the expired certificate, even if the client's clock shows it as still valid.
    let behind = site.command("reeve whoami --context lan --timeout 2s")?.env("FAKETIME", "+30d").output()?;
    ensure!(!behind.status.success() && !text(&behind).contains("it expired at"), "{}", text(&behind));

    let before = site.credentials("vera")?.serial();
    site.ok("reeve principal revoke spiffe://hospital/person/vera --confirm spiffe://hospital/person/vera")?;
    site.fails("reeve whoami --context vera", "PRINCIPAL_REVOKED")?;
    ensure!(site.credentials("vera")?.serial() == before, "the certificate of a revoked person was renewed");

    fleet.node(1)?.set_env("REEVE_REGISTRY_ACCESS__PERSON_IDLE_MS", "172800000");
    site.travel(31 * DAY).await?;
    site.ok("reeve whoami")?;
    ensure!(lifetime(&site.credentials("hospital")?)? == 2 * DAY + HOUR);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_needs_the_root_key_and_enrolling_keeps_the_admins_context() -> Result<()> {
    let builder = Fleet::builder().cluster("hospital").nodes(1).regions([""; 0]);
    let fleet = builder.direct().start().await?;
    let site = Site::of(&fleet)?;

    site.enroll("service", "portal", "")?;
    site.ok("reeve cluster join-token --role service --name kiosk --out kiosk.token")?;
    let enrolled = site.json("reeve cluster enroll --token-file kiosk.token --name hospital")?;
    ensure!(enrolled["context"] == "hospital-kiosk", "{enrolled}");
    ensure!(site.ok("reeve whoami")?.contains("person/admin"));
    site.ok("reeve cluster add-node --dir n2 --api n2.example:7400 --peer n2.example:7401")?;
    let written: toml::Table = fs::read_to_string(site.path("n2/registry.toml"))?.parse()?;
    ensure!(!written.contains_key("disk"), "development values in {written}");
    site.enroll("auditor", "vera", "")?;
    ensure!(site.ok("reeve whoami")?.contains("person/vera"));

    fs::copy(fleet.dir().join("root.key"), site.path("other.key"))?;
    fs::write(site.path("other.key"), "07".repeat(32))?;
    fs::write(site.path("notes.txt"), "mine")?;
    for (arguments, why) in [
        ("--set keys.path=missing.key admin-token --name ann --out ann.token", "the root key is required"),
        ("--set keys.path=other.key admin-token --name ann --out ann.token", "is not this node's root key"),
        ("admin-token --name vera --out ann.token", "vera is enrolled as auditor"),
        ("admin-token --name a/b --out ann.token", "--name"),
        ("admin-token --name ann --out notes.txt", "is not a token"),
        ("renew-certificate", "stop it first"),
    ] {
        site.fails(&registry(arguments), why)?;
    }
    ensure!(!site.path("ann.token").exists() && fs::read_to_string(site.path("notes.txt"))? == "mine");
    ensure!(site.audited("admin.recover", "")? == 0);
    fleet.shutdown().await
}

#[test]
fn a_persisted_development_fleet_starts_again_after_10_days() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // PostgreSQL's user must be able to enter this folder.
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
    program("reeve-agent")?;
    let clock = Clock::new()?;
    for ahead in [0, 10 * DAY] {
        let mut dev = Command::new(reeve_program())
            .args("dev --nodes 1 --regions vn --tenants 0 --persist fleet".split(' '))
            .current_dir(dir.path())
            .envs(clock.ahead(ahead))
            .env("REEVE_CONFIG", dir.path().join("config.toml"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(dev.stdout.take().context("no stdout")?).lines();
        let is_up = lines.any(|line| line.is_ok_and(|line| line.contains("Press Ctrl-C to stop")));
        kill_process(Pid::from_child(&dev), Signal::TERM)?;
        dev.wait()?;
        ensure!(is_up, "the fleet did not start with the clock set {ahead} s ahead");
    }
    Ok(())
}

/// An operator's working folder, and the fake clock that all programs share.
pub(super) struct Site<'a> {
    fleet: &'a Fleet,
    dir: tempfile::TempDir,
    clock: Clock,
    env: Vec<(&'static str, String)>,
}

impl<'a> Site<'a> {
    /// Creates the working folder and the CLI context that an operator would have after `cluster init`.
    pub(super) fn of(fleet: &'a Fleet) -> Result<Site<'a>> {
        let site = Site { fleet, dir: tempfile::tempdir()?, clock: Clock::new()?, env: Vec::new() };
        symlink(fleet.dir(), site.path("reeve-hospital"))?;
        let files = fleet.admin_files();
        let context = CliContext::new(&fleet.addresses(), &files.ca, &files.cert, &files.key)?;
        let contexts = Contexts {
            current: Some("hospital".to_owned()),
            contexts: [("hospital".to_owned(), context)].into(),
        };
        contexts.save(&site.path("home/config.toml"))?;
        Ok(site)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Sets the fake clock `seconds` ahead of real time. Only programs that start after this call are affected.
    pub(super) fn set_clock(&mut self, seconds: u64) {
        self.env = self.clock.ahead(seconds);
        for (key, value) in &self.env {
            self.fleet.nodes().iter().for_each(|node| node.set_env(key, value));
            self.fleet.agents().iter().for_each(|agent| agent.set_env(key, value));
        }
    }

    /// Restarts the cluster's only node with its clock `seconds` ahead of real time.
    async fn travel(&mut self, seconds: u64) -> Result<()> {
        let node = self.fleet.node(1)?;
        node.stop().await?;
        self.set_clock(seconds);
        if expiry(node)? < SystemTime::now() + Duration::from_secs(seconds) {
            self.ok(&registry("renew-certificate"))?;
        }
        node.start()?;
        until("the node to be ready", TIMEOUT, async || {
            reeve_local::http::get(node.http(), "/readyz").await?;
            Ok(Some(()))
        })
        .await
    }

    /// Runs the commands of a guide.
    pub(super) async fn follow(&self, steps: &[Step]) -> Result<()> {
        for step in steps {
            match step.words.as_str() {
                "reeve-agent --config agent.toml" => self.fleet.agent(&step.machine)?.start()?,
                "reeve cluster check" => self.wait_for_check("--quiet").await?,
                words => drop(self.ok(words)?),
            }
        }
        Ok(())
    }

    async fn wait_for_check(&self, flags: &str) -> Result<()> {
        until("`cluster check` to pass", TIMEOUT, async || {
            self.ok(&format!("reeve cluster check {flags}")).map(|_| Some(()))
        })
        .await
    }

    fn command(&self, words: &str) -> Result<Command> {
        let mut words = words.split_whitespace();
        let mut command = Command::new(match words.next().context("no program")? {
            "reeve" => PathBuf::from(reeve_program()),
            other => program(other)?,
        });
        command
            .args(words)
            .current_dir(self.dir.path())
            .envs(self.env.iter().map(|(key, value)| (key, value)))
            .env("REEVE_CONFIG", self.path("home/config.toml"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(command)
    }

    /// Runs a command that must succeed, and returns its stdout and stderr.
    pub(super) fn ok(&self, words: &str) -> Result<String> {
        let output = self.command(words)?.output()?;
        ensure!(output.status.success(), "{words}: {}", text(&output));
        Ok(text(&output))
    }

    pub(super) fn fails(&self, words: &str, why: &str) -> Result<()> {
        let output = self.command(words)?.output()?;
        let printed = text(&output);
        ensure!(!output.status.success() && printed.contains(why), "{words}: expected {why:?} in {printed}");
        Ok(())
    }

    pub(super) fn json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{words} -q -o json"))?)?)
    }

    /// Runs one statement as the service `portal`. The connection uses TLS and verifies PostgreSQL's certificate.
    pub(super) fn psql(&self, sql: &str) -> Result<String> {
        let mut command = self.command("reeve psql cho-ray --context portal -- -XAtq -c")?;
        let output = command.arg(sql).output()?;
        ensure!(output.status.success(), "{sql}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    pub(super) fn enroll(&self, role: &str, name: &str, flags: &str) -> Result<()> {
        self.ok(&format!(
            "reeve cluster join-token --context hospital --role {role} --name {name} --out {name}.token"
        ))?;
        self.ok(&format!("reeve cluster enroll --token-file {name}.token --name {name} {flags}"))?;
        Ok(())
    }

    /// Counts the audit records that have this action and whose resource ends with `resource`.
    pub(super) fn audited(&self, action: &str, resource: &str) -> Result<usize> {
        let export = self.ok("reeve audit tail --shard fleet --limit 1000 -q -o jsonl")?;
        let records: Vec<Value> = export.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let matches = |record: &&Value| {
            record["action"] == action
                && record["resource"].as_str().is_some_and(|text| text.ends_with(resource))
        };
        Ok(records.iter().filter(matches).count())
    }

    fn context(&self, name: &str) -> Result<CliContext> {
        let mut contexts = Contexts::load(&self.path("home/config.toml"))?.contexts;
        contexts.remove(name).with_context(|| format!("no context {name}"))
    }

    fn credentials(&self, name: &str) -> Result<Credentials> {
        let context = self.context(name)?;
        Ok(IdentityFiles::new(context.cert, context.key, context.ca).credentials()?)
    }
}

pub(super) fn registry(arguments: &str) -> String {
    format!("reeve-registry --config reeve-hospital/n1/registry.toml {arguments}")
}

fn expiry(node: &Node) -> Result<SystemTime> {
    let [key, root] = ["node.key.pem", "root.crt"].map(|name| node.config().with_file_name(name));
    Ok(Credentials::from_files(&node.certificate(), &key, &root)?.not_after())
}

fn lifetime(credentials: &Credentials) -> Result<u64> {
    Ok(credentials.not_after().duration_since(credentials.issued())?.as_secs())
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}
