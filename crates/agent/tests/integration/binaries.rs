//! Runs the server programs as an operator would. Tests `config check`, and the agent's log at the default level.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{Agent, Binaries, Fleet, until};

const TIMEOUT: Duration = Duration::from_secs(90);

const AGENT: &str = "name = 'vn-1'\ndata_dir = '/srv/agent'\nregistry.nodes = ['127.0.0.1:7400']\n\
    postgres.data_dir = '/srv/pg'\npostgres.socket_dir = '/srv/sockets'\n";
const REGISTRY: &str = "cluster = 'hospital'\ndata_dir = '/srv/node'\nkeys.path = 'root.key'\n\
    identity = { cert = 'n.crt', key = 'n.key', ca = 'root.crt' }\n";

/// Writes `text` to `server.toml`, and runs `config VERB` on that file. Returns stdout on success, and stderr if the
/// exit status is 1.
fn config(program: &Path, verb: &str, text: &str, env: &[(&str, &str)]) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("server.toml"), text).unwrap();
    let mut command = Command::new(program);
    command.args(["--config", "server.toml", "config", verb]);
    let output = command.current_dir(&folder).envs(env.iter().copied()).output().unwrap();
    match output.status.code() {
        Some(0) => Ok(String::from_utf8(output.stdout).unwrap()),
        Some(1) => Err(String::from_utf8(output.stderr).unwrap()),
        _ => panic!("{output:?}"),
    }
}

#[test]
fn config_check_names_the_file_the_key_and_the_allowed_values() {
    let Binaries { agent, registry } = Binaries::find().unwrap();
    for (program, valid) in [(&agent, AGENT), (&registry, REGISTRY)] {
        assert_eq!(config(program, "check", valid, &[]).unwrap(), "server.toml is valid\n");
        for (line, expected) in [
            ("logs.formt = 'json'", "logs.formt: unknown key; the keys here are format, filter"),
            ("logs.format = 'xml'", "logs.format: must be one of: text, json"),
            ("logs.filter = 'a=loud'", "logs.filter: must be a filter such as"),
        ] {
            let error = config(program, "check", &format!("{valid}{line}"), &[]).unwrap_err();
            assert!(error.contains(expected) && error.contains("(set in server.toml)"), "{error}");
            assert!(!error.contains(".rs:") && !error.contains("figment"), "{error}");
        }
    }
    let error = config(&agent, "check", &format!("{AGENT}health.every = '2m'"), &[]).unwrap_err();
    assert!(error.contains("must be 1s to 60s (set as health.every in server.toml)"), "{error}");
}

#[test]
fn both_servers_accept_units_in_the_file_and_in_the_environment() {
    let Binaries { agent, registry } = Binaries::find().unwrap();
    let text = format!("{AGENT}health.every_s = 5\npostgres.logs = {{ max_size = '2GB', max_age = '7d' }}");
    let page = config(&agent, "print", &text, &[("REEVE_AGENT_HEALTH__EVERY", "1m")]).unwrap();
    for line in ["health.every_s = 60\n", "max_size_mb = 2048\n", "max_age_s = 604800\n"] {
        assert!(page.contains(line), "{page}");
    }
    let text = format!("{REGISTRY}rotation.every = '90d'\ndisk.ballast = '128MB'");
    let page = config(&registry, "print", &text, &[("REEVE_REGISTRY_ROTATION__GRACE", "1h")]).unwrap();
    for line in ["rotation.every_ms = 7776000000\n", "ballast_mb = 128\n", "grace_ms = 3600000\n"] {
        assert!(page.contains(line), "{page}");
    }
}

/// Waits until the log contains these texts, in this order.
async fn logs(agent: &Agent, texts: &[&str]) -> Result<()> {
    until(&format!("the log lines {texts:?}"), TIMEOUT, async || {
        let log = fs::read_to_string(agent.log())?;
        let mut texts = texts.iter();
        Ok(texts.try_fold(log.as_str(), |rest, text| Some(rest.split_once(text)?.1)).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_agent_logs_its_lifecycle_and_backs_off_without_a_quorum() -> Result<()> {
    let fleet = Fleet::builder().nodes(3).regions(["vn"]).start().await?;
    let agent = fleet.agent("vn-1")?;
    let started = "PostgreSQL has started";
    let first_start = [
        "joined the cluster",
        "starting the agent",
        "created a new PostgreSQL instance",
        "starting PostgreSQL",
        started,
        " connected to the registry",
    ];
    logs(agent, &first_start).await?;

    // Pause the agent, so that the test can occupy PostgreSQL's port before the agent restarts PostgreSQL.
    agent.pause();
    let postgres = agent.postgres();
    postgres.kill9()?;
    let port_in_use = TcpListener::bind(("127.0.0.1", postgres.port()));
    agent.resume();
    let port_in_use = port_in_use?;
    let crash = ["PostgreSQL exited unexpectedly; restarting it", "SIGKILL"];
    logs(agent, &crash).await?;
    logs(agent, &["PostgreSQL failed to start", "Address already in use", "retry_in="]).await?;
    drop(port_in_use);
    logs(agent, &[crash[0], started]).await?;

    for node in &fleet.nodes()[..2] {
        node.kill9()?;
    }
    // The last registry node has no quorum, so it accepts each of the agent's sessions and then ends it. These short
    // sessions must not reset the agent's reconnect backoff.
    until("the longest pause between reconnects", TIMEOUT, async || {
        let log = fs::read_to_string(agent.log())?;
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("the registry")).collect();
        let backs_off = |pair: &[&str]| pair[0].contains("group=") && pair[1].contains("retry_in=2s");
        Ok(lines.windows(2).any(backs_off).then_some(()))
    })
    .await?;

    agent.stop().await?;
    logs(agent, &["stopping PostgreSQL", "PostgreSQL has stopped", "the agent has stopped"]).await?;

    // `records export` overwrites an earlier export, but refuses to overwrite any other file.
    let file = fleet.dir().join("vn-1.records");
    let mut export = Command::new(Binaries::find()?.agent);
    export.arg("--config").arg(agent.config()).args(["records", "export"]).arg(&file);
    ensure!(export.output()?.status.success() && export.output()?.status.success());
    fs::write(&file, "notes")?;
    let refused = String::from_utf8(export.output()?.stderr)?;
    ensure!(refused.contains("is not an export") && fs::read(&file)? == b"notes", "{refused}");
    fleet.shutdown().await
}
