//! Checks that no password, token or key leaks. A secret may appear in clear text only in the file that is meant to
//! store it, and that file must be readable only by its owner.
//!
//! The test searches a fleet's files, HTTP pages, responses, process arguments and environments, and a service's log.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{GetCredentialRequest, Role};
use reeve_client::{Access, Fleet as Service, JoinToken, KeyRequest, join};
use reeve_local::{Agent, Binaries, Fleet, tenants};
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tracing_subscriber::fmt::format::FmtSpan;

use crate::fixtures::admin::Admin;
use crate::fixtures::leak_scan::{
    CapturedOutput, Secrets, files, is_guarded, number, unpacked, ways, written,
};

/// A log filter that enables `trace` everywhere except in `h2`. At `trace`, `h2` would log a hundred more lines per
/// frame, which would make the logs too large to search. Those lines contain no additional frame data, so they could
/// not reveal a leak.
const LOUD: &str = "trace,h2=debug";

/// Wraps the registry binary in a script that first copies the bootstrap file `founded_on` to `kept`. The test needs
/// the issuing CA's key from that file, and the first node wipes the original.
fn programs(founded_on: &Path, kept: &Path) -> Result<Binaries> {
    let found = Binaries::find()?;
    let text = format!(
        "#!/bin/sh\n[ -e '{kept}' ] || cp '{founded_on}' '{kept}'\nexec '{registry}' \"$@\"\n",
        kept = kept.display(),
        founded_on = founded_on.display(),
        registry = found.registry.display(),
    );
    let script = kept.with_extension("sh");
    fs::write(&script, text)?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700))?;
    Ok(Binaries { registry: script, ..found })
}

/// Returns the arguments and environment of each of the fleet's processes, and checks that core dumps are off.
fn processes(dir: &Path) -> Result<Vec<CapturedOutput>> {
    let mut captured = Vec::new();
    let mut ours = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let path = entry?.path();
        let Ok(command) = fs::read(path.join("cmdline")) else {
            continue;
        };
        let line = String::from_utf8_lossy(&command).replace('\0', " ");
        if !line.contains(&*dir.to_string_lossy()) {
            continue;
        }
        let limits = fs::read_to_string(path.join("limits"))?;
        let core = limits.lines().find(|line| line.starts_with("Max core file size"));
        let core = core.context("the process's limits do not include the core file size")?;
        ensure!(
            core.split_whitespace().filter(|word| *word == "0").count() == 2,
            "{line} may dump core: {core}"
        );
        for part in ["cmdline", "environ"] {
            captured.push(CapturedOutput {
                whence: format!("{part} of {line}"),
                bytes: fs::read(path.join(part))?,
            });
        }
        ours.push(line);
    }
    ensure!(ours.len() >= 5, "only these processes were found: {ours:#?}");
    Ok(captured)
}

async fn page(address: &str) -> Result<CapturedOutput> {
    let bytes = reeve_local::http::get(address, "/metrics").await?.into_bytes();
    ensure!(bytes.windows(6).any(|w| w == b"reeve_"), "no page at {address}");
    Ok(CapturedOutput { whence: format!("metrics of {address}"), bytes })
}

/// Uses the service's client to fetch the tenant's current password, and adds the password to `secrets`.
async fn password(service: &Service, domain: &str, secrets: &mut Secrets) -> Result<()> {
    let tenant = tenants::wait_resolved(service, domain).await?;
    let pool = service.pool(&tenant, Access::Write).await?;
    sqlx::query("SELECT 1").execute(&pool).await?;
    let request = GetCredentialRequest { tenant_id: tenant.tenant.to_string(), ..Default::default() };
    let given = service.api().resolver().get_credential(request).await?.into_inner();
    let name = format!("password {domain} v{}", given.version);
    secrets.add(name, given.password.as_bytes(), &[])?;

    // Log in with the right role and the reversed password. The wrong password must not be logged either.
    let write = tenant.write().cloned().context("the tenant has no write endpoint")?;
    let wrong: String = given.password.chars().rev().collect();
    let options = PgConnectOptions::new_without_pgpass()
        .host(&write.host)
        .port(write.port)
        .database(tenant.database())
        .username(&given.role)
        .password(&wrong)
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert_from_pem(tenant.server_ca_pem().as_bytes().to_vec());
    ensure!(options.connect().await.is_err(), "a wrong password was accepted");
    secrets.add(format!("wrong password {domain} v{}", given.version), wrong.as_bytes(), &[])
}

/// Adds every private key on the fleet's disk to `secrets`, and checks that each key file is readable only by its
/// owner.
fn keys(dir: &Path, secrets: &mut Secrets) -> Result<()> {
    let mut known = 0;
    for path in files(dir)? {
        let text = fs::read(&path).unwrap_or_default();
        let Some(at) = memchr::memmem::find(&text, b"PRIVATE KEY") else {
            continue;
        };
        is_guarded(&path)?;
        let home = path.display().to_string();
        secrets.add(
            format!("key {home}"),
            &number(&String::from_utf8_lossy(&text[at..]))?,
            &[&home, "/agent/identity/pg.key", "/pg/reeve_server.key"],
        )?;
        known += 1;
    }
    ensure!(known >= 5, "only {known} keys were found");
    let root = dir.join("root.key");
    is_guarded(&root)?;
    let root = hex::decode(fs::read_to_string(root)?.trim())?;
    secrets.add("the root key", &root, &["/root.key"])
}

/// Adds the join tokens of nodes and agents to `secrets`. A token may appear only in its own file.
fn tokens(dir: &Path, secrets: &mut Secrets) -> Result<()> {
    let mut known = 0;
    for path in files(dir)?.iter().filter(|path| path.ends_with("token")) {
        is_guarded(path)?;
        let token = JoinToken::parse(fs::read_to_string(path)?.trim())?;
        let home = path.display().to_string();
        secrets.add_token(format!("token {home}"), &token, &[&home])?;
        known += 1;
    }
    ensure!(known == 3, "expected the tokens of two nodes and an agent, but found {known}");
    Ok(())
}

/// Writes this process's log to a file. The test acts as a service, so the client library's log is searched too.
fn log_as_a_service(file: &Path) -> Result<()> {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_env_filter(LOUD)
        .with_span_events(FmtSpan::CLOSE)
        .with_writer(fs::File::create(file)?)
        .init();
    Ok(())
}

/// Concatenates the captured output of every source whose name contains `whence`.
fn text_of(captured: &[CapturedOutput], whence: &str) -> String {
    let from_there = captured.iter().filter(|one| one.whence.contains(whence));
    from_there.map(|one| String::from_utf8_lossy(&one.bytes)).collect()
}

/// The address of an agent's metrics endpoint.
fn http_address(agent: &Agent) -> Result<String> {
    let settings: toml::Table = toml::from_str(&fs::read_to_string(agent.config())?)?;
    let address = settings["http"]["listen"].as_str();
    Ok(address.context("the agent has no HTTP listener")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_appears_outside_its_own_file() -> Result<()> {
    let home = tempfile::tempdir()?;
    fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755))?;
    let dir = home.path().join("fleet");
    log_as_a_service(&home.path().join("service.log"))?;
    // This folder holds the wrapper script and the copied bootstrap file. It is under `target/`, where scripts can be
    // executed. The test does not search it for secrets.
    let aside = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let founded_on = aside.path().join("bootstrap.json");
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples/ehr");
    let loud = |settings: &str| -> Result<toml::Table> {
        Ok(toml::from_str(&format!("{settings}\n[logs]\nfilter = {LOUD:?}"))?)
    };
    let fleet = Fleet::builder()
        .regions(["vn"])
        .schema("ehr", examples)
        .dir(&dir)
        .binaries(programs(&dir.join("n1/data/bootstrap.json"), &founded_on)?)
        .node_settings(loud("[raft]\nsnapshot_entries = 20")?)
        .agent_settings(loud("[isolation]\nevery_s = 1\nprobe_every_s = 1")?)
        .start()
        .await?;
    let (admin, mut captured) = (Admin::of(&fleet)?, Vec::new());
    let mut run = |words: &str| -> Result<()> {
        let mut command = admin.command(words);
        let ran = command.env("REEVE_LOG", LOUD).stdin(Stdio::null()).output()?;
        captured.push(CapturedOutput {
            whence: format!("reeve {words}"),
            bytes: [ran.stdout, ran.stderr].concat(),
        });
        let code = ran.status.code();
        // The commands with `nowhere` fail on purpose, so that error output is searched too.
        ensure!(words.contains("nowhere") || code == Some(0), "{words} ended with {code:?}");
        Ok(())
    };
    let mut secrets = Secrets::default();
    let founded_on: serde_json::Value = serde_json::from_slice(&fs::read(founded_on)?)?;
    let issuing = founded_on["issuing_key_pem"].as_str();
    let issuing = number(issuing.context("no issuing key")?)?;
    secrets.add("the issuing key", &issuing, &[])?;

    run("tenant create cho-ray --region vn --domain cho-ray.example --channel ehr")?;
    run("tenant create hue --region vn --domain hue.example --channel ehr")?;
    let unused = fleet.token(Role::Service, "spare", "", &[]).await?;
    secrets.add_token("an unused token", &unused, &[])?;
    let spent = fleet.token(Role::Service, "lab", "", &[]).await?;
    secrets.add_token("a token that is presented twice", &spent, &[])?;
    for is_good in [true, false] {
        let shown = join::enroll(&fleet.addresses(), &spent, &KeyRequest::generate()?).await;
        ensure!(shown.is_ok() == is_good, "a token must work exactly once");
    }
    let service = fleet.service_client("ehr", &[]).await?;
    service.ready().await?;
    for domain in ["cho-ray.example", "hue.example"] {
        password(&service, domain, &mut secrets).await?;
    }
    for words in ["secret rotate cho-ray --leaked", "secret rotate cho-ray --leaked"] {
        run(words)?;
        password(&service, "cho-ray.example", &mut secrets).await?;
    }
    run("isolation scan cho-ray")?;
    fleet.agent("vn-1")?.kill9()?;
    fleet.agent("vn-1")?.start()?;
    fleet.wait_all_ready().await?;
    run("tenant delete hue --confirm hue --no-backup")?;
    let (snapshot, export, bundle) =
        (home.path().join("a.snapshot"), home.path().join("audit.jsonl"), home.path().join("bundle.tar.gz"));
    for words in [
        "secret age --clients -o json".to_owned(),
        "secret rotate nowhere".to_owned(),
        "resolve cho-ray.example --explain".to_owned(),
        "resolve nowhere.example".to_owned(),
        "op ls -o json".to_owned(),
        "tenant ls -o json".to_owned(),
        "cluster status -o json".to_owned(),
        format!("cluster snapshot save {}", snapshot.display()),
        format!("audit export {}", export.display()),
        format!("debug bundle {}", bundle.display()),
    ] {
        run(&words)?;
    }
    ensure!(snapshot.exists() && export.exists() && bundle.exists(), "a file was not written");

    keys(&dir, &mut secrets)?;
    tokens(&dir, &mut secrets)?;
    fleet.ensure_alive()?;
    captured.extend(processes(&dir)?);
    for node in fleet.nodes() {
        captured.push(page(node.http()).await?);
    }
    for agent in fleet.agents() {
        captured.push(page(&http_address(agent)?).await?);
    }
    captured.extend(unpacked(&bundle)?);
    captured.extend(written(home.path())?);
    let bytes: usize = captured.iter().map(|one| one.bytes.len()).sum();
    println!("{} secrets, {} outputs, {} MB", secrets.all.len(), captured.len(), bytes >> 20);
    secrets.verify(&captured)?;
    let log = text_of(&captured, "/service.log");
    ensure!(log.contains("pool{tenant="), "the service logged no pool");
    let log = text_of(&captured, "/pg/log/");
    ensure!(log.contains("password authentication failed"), "PostgreSQL logged no wrong password");
    ensure!(!log.contains("SCRAM-SHA-256$"), "PostgreSQL logged a verifier");

    // Check that the search finds a planted secret in each encoding.
    let (name, (secret, _)) = secrets.all.first_key_value().context("no secret")?;
    for way in ways(secret) {
        let planted = CapturedOutput {
            whence: "planted".to_owned(),
            bytes: [b"...".as_slice(), &way, b"..."].concat(),
        };
        let found = secrets.search(&[planted])?;
        ensure!(found.contains_key(name), "{name} is not found as {way:?}");
    }
    service.close().await;
    fleet.shutdown().await
}
