//! Checks that psql and psycopg can connect with an exported service file and through PgBouncer. Connections must keep
//! working while the registry's leader is killed and a password is rotated.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reeve_client::v1::operation::State;
use reeve_local::{Fleet, free_ports, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::fixtures::admin::{Admin, onboard};
use crate::fixtures::{SMALL_EHR, reeve_program};

const TIMEOUT: Duration = Duration::from_secs(120);
/// A query that returns the session's user, and whether the connection uses TLS.
const WHO: &str = "SELECT current_user || CASE WHEN ssl THEN ' by TLS' ELSE '' END \
    FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
/// PgBouncer and PostgreSQL refuse to run as root. If the test runs as root, it starts them as this user.
const UNPRIVILEGED: &str = "postgres";

/// A process that is killed when dropped.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A program that connects without a Reeve client library.
#[derive(Clone, Copy, Debug)]
enum Program {
    Psql,
    Psycopg,
}

/// A Python script that connects, runs one query and prints the first value of the result.
const PSYCOPG: &str = "import sys, psycopg\n\
    with psycopg.connect(sys.argv[1]) as session: print(session.execute(sys.argv[2]).fetchone()[0])";

/// Returns the path of a Python interpreter that has psycopg installed.
fn python() -> Result<PathBuf> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/tools/interop.sh");
    let ran = Command::new(script).stdin(Stdio::null()).output()?;
    ensure!(ran.status.success(), "{}", text(&ran));
    Ok(Path::new(String::from_utf8(ran.stdout)?.trim()).join("python/bin/python"))
}

/// A folder with the exported configuration files, and the service identity that writes them.
struct ExportFixture<'a> {
    fleet: &'a Fleet,
    python: PathBuf,
    folder: tempfile::TempDir,
    bouncer_port: u16,
}

impl ExportFixture<'_> {
    fn enrolled<'a>(fleet: &'a Fleet, admin: &Admin<'_>) -> Result<ExportFixture<'a>> {
        let folder = tempfile::tempdir()?;
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
        let house = ExportFixture { fleet, python: python()?, folder, bouncer_port: free_ports(1)?[0] };
        let token = house.path("token").display().to_string();
        let (code, output) = admin
            .code_and_output(&format!("cluster join-token --role service --name house --out {token}"))?;
        ensure!(code == Some(0), "{output}");
        let dir = house.path("identity").display().to_string();
        let mut enroll = house.reeve("cluster enroll");
        enroll.args(["--token-file", &token, "--name", "house", "--dir", &dir]);
        let ran = enroll.output()?;
        ensure!(ran.status.success(), "{}", text(&ran));
        Ok(house)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Builds a `reeve` command that runs as the service `house`.
    fn reeve(&self, words: &str) -> Command {
        let mut command = Command::new(reeve_program());
        command
            .args(words.split(' '))
            .args(["--nodes", &self.fleet.addresses().join(",")])
            .env("REEVE_CONFIG", self.path("config.toml"))
            .env("NO_COLOR", "1")
            .stdin(Stdio::null());
        command
    }

    fn psql(&self, to: &str) -> Result<String> {
        self.query_with(Program::Psql, to)
    }

    /// Runs [`WHO`] with this program. Fails if the program cannot connect.
    fn query_with(&self, by: Program, to: &str) -> Result<String> {
        let mut command = match by {
            Program::Psql => Command::new("psql"),
            Program::Psycopg => Command::new(&self.python),
        };
        match by {
            Program::Psql => command.args(["--no-psqlrc", "--no-password", "-Atc", WHO, to]),
            Program::Psycopg => command.args(["-c", PSYCOPG, to, WHO]),
        };
        let ran = command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.folder.path())
            .env("PGCONNECT_TIMEOUT", "10")
            .env("PGSERVICEFILE", self.path("pg_service.conf"))
            .stdin(Stdio::null())
            .output()?;
        ensure!(ran.status.success(), "{by:?}, {to}: {}", text(&ran));
        Ok(String::from_utf8(ran.stdout)?.trim().to_owned())
    }

    fn through_pgbouncer(&self, slug: &str) -> String {
        self.through_pgbouncer_as("app", slug)
    }

    fn through_pgbouncer_as(&self, user: &str, slug: &str) -> String {
        let port = self.bouncer_port;
        format!("host=127.0.0.1 port={port} dbname={slug} user={user} password={user}-secret")
    }

    /// Runs a command in PgBouncer's admin console.
    fn console(&self, command: &str) -> Result<String> {
        let console = self.through_pgbouncer("pgbouncer");
        let ran = Command::new("psql").args(["--no-psqlrc", &console, "-Atc", command]).output()?;
        ensure!(ran.status.success(), "{command}: {}", text(&ran));
        Ok(text(&ran))
    }

    /// Checks that a client still connects if PgBouncer's own login to PostgreSQL is aborted. PgBouncer starts that
    /// login when a tenant's first client arrives, and a reload aborts any login that is in progress.
    fn survives_an_aborted_login(&self, slug: &str) -> Result<()> {
        let postmaster = self.fleet.postgres("vn-1")?.pid().and_then(Pid::from_raw);
        let postmaster = postmaster.context("PostgreSQL is down")?;
        kill_process(postmaster, Signal::STOP)?;
        std::thread::scope(|threads| {
            let client = threads.spawn(|| self.psql(&self.through_pgbouncer(slug)));
            let abort_login = || {
                while !self.console("SHOW SERVERS")?.contains(&format!("|{slug}|")) {
                    ensure!(!client.is_finished(), "PgBouncer did not start a login to PostgreSQL");
                }
                self.console(&format!("RECONNECT \"{slug}\""))
            };
            let aborted = abort_login();
            kill_process(postmaster, Signal::CONT)?;
            aborted?;
            client.join().ok().context("the client's thread panicked")??;
            Ok(())
        })
    }

    /// Checks that PgBouncer accepts only the (user, tenant) pairs in `allowed`. The user `app` is not checked.
    fn opens_only(&self, allowed: &[(&str, &str)]) -> Result<()> {
        for user in ["lab", "all", "cho-ray", "other"] {
            for database in ["cho-ray", "bach-mai", "pgbouncer"] {
                let opened = self.psql(&self.through_pgbouncer_as(user, database));
                let is_refused =
                    opened.as_ref().is_err_and(|error| error.to_string().contains("connection to server"));
                match allowed.contains(&(user, database)) {
                    true => drop(opened?),
                    false => ensure!(is_refused, "{user} in {database}: {opened:?}"),
                }
            }
        }
        Ok(())
    }

    /// Checks that `reeve` refuses to overwrite a hand-edited file or a certificate from another source.
    /// Also checks that invalid `--user` values are refused.
    fn keeps_what_was_added(&self) -> Result<()> {
        for (verb, named, edited, added) in [
            ("service-file", "once.conf", "once.conf", "[mine]\nhost=db.example\n"),
            ("service-file", "new.conf", "new.conf.crt", "another certificate\n"),
            ("pgbouncer-ini", "reeve.ini", "reeve.ini.hba", "local all all peer\n"),
        ] {
            let content = fs::read_to_string(self.path(edited)).unwrap_or_default() + added;
            fs::write(self.path(edited), &content)?;
            let ran = self.reeve(verb).arg(self.path(named)).output()?;
            ensure!(text(&ran).contains("would be lost"), "{edited}: {}", text(&ran));
            ensure!(fs::read_to_string(self.path(edited))? == content, "{edited}");
        }
        for (user, code) in [("app", 2), ("=cho-ray", 2), ("app=", 2), ("a\"b=cho-ray", 2), ("app=typo", 3)] {
            let mut command = self.reeve("pgbouncer-ini");
            let ran = command.args(["--user", user]).arg(self.path("new.ini")).output()?;
            ensure!(ran.status.code() == Some(code), "{user}: {}", text(&ran));
        }
        Ok(())
    }

    /// Starts PgBouncer with a configuration that includes the file that Reeve writes.
    fn pgbouncer(&self) -> Result<ChildGuard> {
        let (ini, users) = (self.path("pgbouncer.ini"), self.path("users.txt"));
        let names = ["app", "lab", "all", "cho-ray", "other"];
        fs::write(&users, names.map(|name| format!("\"{name}\" \"{name}-secret\"\n")).concat())?;
        let help = text(&self.reeve("pgbouncer-ini --help").output()?);
        let retry = help.lines().find(|line| line.contains("server_login_retry ="));
        let retry = retry.context("the help does not show a value for server_login_retry")?.trim();
        // The password rotation later reloads PgBouncer. If PgBouncer were logging in to PostgreSQL at that moment,
        // the reload would abort the login, and new clients would be refused until the retry. With a pool size of 1,
        // the only connection is already open by then.
        let settings = format!(
            "[pgbouncer]\n{retry}\ndefault_pool_size = 1\n\
             listen_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\nauth_type = hba\nauth_hba_file = {}\n\
             auth_file = {}\nserver_tls_sslmode = verify-full\nserver_tls_ca_file = {}\npool_mode = transaction\nadmin_users = app\npidfile = {}\nlogfile = {}\n%include {}\n",
            self.bouncer_port,
            self.path("reeve.ini.hba").display(),
            users.display(),
            self.path("reeve.ini.crt").display(),
            self.path("run/pid").display(),
            self.path("run/log").display(),
            self.path("reeve.ini").display(),
        );
        fs::write(&ini, settings)?;
        let mut command = match is_root() {
            true => {
                let mut command = Command::new("setpriv");
                command.args([
                    "--reuid",
                    UNPRIVILEGED,
                    "--regid",
                    UNPRIVILEGED,
                    "--init-groups",
                    "pgbouncer",
                ]);
                command
            }
            false => Command::new("pgbouncer"),
        };
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let child = command.arg("--quiet").arg(&ini).env("PATH", path).stdin(Stdio::null()).spawn();
        Ok(ChildGuard(child.context("starting pgbouncer")?))
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn text(ran: &Output) -> String {
    String::from_utf8_lossy(&[ran.stdout.as_slice(), ran.stderr.as_slice()].concat()).into_owned()
}

/// Makes PgBouncer's user the owner of the path.
fn give_away(path: &Path) -> Result<()> {
    if is_root() {
        let id = |flag| -> Result<u32> {
            let ran = Command::new("id").args([flag, UNPRIVILEGED]).output()?;
            Ok(String::from_utf8(ran.stdout)?.trim().parse()?)
        };
        chown(path, Some(id("-u")?), Some(id("-g")?))?;
    }
    Ok(())
}

/// Returns the processes that hold a tenant's credential, and the oldest credential version that each process holds.
fn holders(admin: &Admin<'_>, slug: &str) -> Result<Vec<(String, u64)>> {
    let seen = admin.json(&format!("secret age {slug} --clients"), 0)?;
    let clients = seen["credentials"][0]["clients"].as_array().cloned().unwrap_or_default();
    let holder = |one: &Value| Some((one["instance"].as_str()?.to_owned(), one["oldest_version"].as_u64()?));
    Ok(clients.iter().filter_map(holder).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_without_a_client_library_follow_a_rotation_without_a_failed_connection() -> Result<()> {
    let fleet = Fleet::builder().regions(["vn"]).schema("ehr", SMALL_EHR).start().await?;
    let admin = Admin::of(&fleet)?;
    let made = onboard(&fleet, "cho-ray").await?;
    ensure!(made.state() == State::Done, "{made:?}");
    ensure!(onboard(&fleet, "bach-mai").await?.state() == State::Done);
    let first = format!("{}_a by TLS", made.tenant_id);

    // An admin is not allowed to read passwords, so the command writes no file. The error names the required role.
    let none = tempfile::tempdir()?;
    let file = none.path().join("pg_service.conf");
    let (code, output) = admin.code_and_output(&format!("service-file {}", file.display()))?;
    ensure!(code == Some(5) && output.contains("--role service"), "{code:?} {output}");
    ensure!(!file.exists());

    let house = ExportFixture::enrolled(&fleet, &admin)?;
    let once = house.path("once.conf");
    let once_only = house.reeve("service-file").arg(&once).args(["--tenant", "bach-mai"]).output()?;
    ensure!(once_only.status.success(), "{}", text(&once_only));
    let written = fs::read_to_string(&once)?;
    ensure!(written.contains("\n[bach-mai]\n") && !written.contains("cho-ray"), "{written}");
    ensure!(fs::metadata(&once)?.permissions().mode() & 0o777 == 0o600);
    let nobody = house.reeve("service-file").arg(house.path("n")).args(["--tenant", "nobody"]).output()?;
    ensure!(nobody.status.code() == Some(3), "{}", text(&nobody));

    let keep = |words: &str, file: &str, then: Option<String>| -> Result<ChildGuard> {
        let mut command = house.reeve(words);
        command.arg(house.path(file)).args(["--watch", "--drain", "1s", "--quiet"]);
        if let Some(then) = then {
            command.args(["--then", &then]);
        }
        Ok(ChildGuard(command.spawn()?))
    };
    let _service = keep("service-file", "pg_service.conf", None)?;
    fs::create_dir_all(house.path("run"))?;
    // PgBouncer's user owns these files, and must still own them after each rewrite.
    for file in ["reeve.ini", "reeve.ini.crt"] {
        fs::write(house.path(file), "")?;
    }
    for given in ["run", "reeve.ini", "reeve.ini.crt"] {
        give_away(&house.path(given))?;
    }
    let reload = format!(
        "if [ -e {} ]; then psql --no-psqlrc 'host=127.0.0.1 port={} dbname=pgbouncer user=app password=app-secret' -c RELOAD; fi && touch {}",
        house.path("run/pid").display(),
        house.bouncer_port,
        house.path("handed").display()
    );
    let ini =
        keep("pgbouncer-ini --user app=* --user lab=Cho-Ray --user all=bach-mai", "reeve.ini", Some(reload))?;
    until("the files", TIMEOUT, async || {
        Ok((house.path("pg_service.conf").exists() && house.path("handed").exists()).then_some(()))
    })
    .await?;
    let again = house.reeve("service-file --watch").arg(house.path("pg_service.conf")).output()?;
    ensure!(again.status.code() == Some(4), "a second --watch was not refused: {}", text(&again));
    let _bouncer = house.pgbouncer()?;
    until("pgbouncer", TIMEOUT, async || Ok(house.psql(&house.through_pgbouncer("cho-ray")).ok())).await?;
    let ways = ["service=cho-ray".to_owned(), house.through_pgbouncer("cho-ray")];
    let all = || ways.iter().flat_map(|way| [(Program::Psql, way), (Program::Psycopg, way)]);
    for (by, way) in all() {
        ensure!(house.query_with(by, way)? == first, "{by:?}, {way}");
    }
    ensure!(house.psql("service=bach-mai")?.contains(" by TLS"));
    house.survives_an_aborted_login("bach-mai")?;
    house.opens_only(&[("lab", "cho-ray"), ("all", "bach-mai")])?;

    // Every connection succeeds while the leader is killed and the password is rotated.
    let leader = fleet.leader().await?;
    leader.kill9()?;
    let is_over = AtomicBool::new(false);
    let came = std::thread::scope(|threads| -> Result<Vec<String>> {
        let comers: Vec<_> = all()
            .map(|(by, way)| {
                let (house, is_over) = (&house, &is_over);
                threads.spawn(move || -> Result<Vec<String>> {
                    let mut came = Vec::new();
                    while !is_over.load(Ordering::Relaxed) {
                        came.push(house.query_with(by, way)?);
                    }
                    Ok(came)
                })
            })
            .collect();
        let rotated = admin.json("secret rotate cho-ray --grace 60s", 0);
        is_over.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for comer in comers {
            let Ok(came) = comer.join() else { bail!("a thread panicked") };
            let came = came?;
            ensure!(!came.is_empty(), "a program never connected");
            all.extend(came);
        }
        let rotated = rotated?;
        ensure!(rotated["state"] == "done", "{rotated}");
        // Both `--watch` processes acknowledged the new credential, so the rotation did not have to wait for the
        // grace period to expire.
        let steps = rotated["steps"].as_array().cloned().unwrap_or_default();
        let drained = steps.iter().find(|step| step["name"] == "drain_clients");
        let proof = drained.map(|step| step["proof"].to_string()).unwrap_or_default();
        ensure!(proof.contains("none holds a credential older than v2"), "{proof}");
        Ok(all)
    })?;
    leader.start()?;
    let second = format!("{}_b by TLS", made.tenant_id);
    for who in [&first, &second] {
        ensure!(came.contains(who), "no program connected as {who}: {came:?}");
    }
    for (by, way) in all() {
        ensure!(house.query_with(by, way)? == second, "{by:?}, {way}");
    }
    // Both `--watch` processes report that they hold only the new credential.
    let held = holders(&admin, "cho-ray")?;
    let is_file = |instance: &str| instance.starts_with("file-");
    ensure!(
        held.len() == 2 && held.iter().all(|(instance, oldest)| is_file(instance) && *oldest == 2),
        "{held:?}"
    );

    let (code, output) = admin.code_and_output("tenant delete bach-mai --confirm bach-mai --no-backup")?;
    ensure!(code == Some(0), "{output}");
    until("the service entry to be removed", TIMEOUT, async || {
        Ok(house.psql("service=bach-mai").err().filter(|error| error.to_string().contains("not found")))
    })
    .await?;
    until("pgbouncer's database to be removed", TIMEOUT, async || {
        let refused = house.psql(&house.through_pgbouncer("bach-mai")).err();
        // The tenant's HBA rules are removed too, and PgBouncer checks HBA rules before it looks up the database. A
        // refused connection therefore does not prove that the database entry is gone, so also check the file.
        let is_listed = fs::read_to_string(house.path("reeve.ini"))?.contains("bach-mai");
        Ok(refused.filter(|error| !is_listed && error.to_string().contains("connection to server")))
    })
    .await?;
    ensure!(house.psql("service=cho-ray")? == second);

    // Without --user, PgBouncer lets a user connect only to the tenant of the same name.
    drop(ini);
    let rewritten = house.reeve("pgbouncer-ini").arg(house.path("reeve.ini")).output()?;
    ensure!(rewritten.status.success(), "{}", text(&rewritten));
    house.console("RELOAD")?;
    house.opens_only(&[("cho-ray", "cho-ray")])?;
    house.keeps_what_was_added()?;
    fleet.shutdown().await
}
