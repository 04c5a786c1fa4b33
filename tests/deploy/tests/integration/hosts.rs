//! Tests `reeve host invite` and `reeve host join --dir`, with plain processes on the loopback interface.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::{free_ports, program};
use rustix::process::Signal;

use crate::fixture::service::{Service, postmaster};
use crate::fixture::wait;

#[test]
fn hosts_join_with_invitations_and_refused_commands_change_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // If the test runs as root, PostgreSQL runs as another user, who needs access to this folder.
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let admin = Admin(dir.path());
    let ports = free_ports(8)?;
    let (api, peer, http) = (ports[0], ports[1], ports[2]);
    admin.ok(&format!(
        "cluster init --dir hospital --name hospital --regions vn --api 127.0.0.1:{api} --peer 127.0.0.1:{peer}"
    ))?;

    admin.fails("host invite node 127.0.0.1 --dir nowhere", 2, "root key was not found")?;
    admin.fails("host invite node n2.example --dir hospital", 6, "invite 127.0.0.1 first")?;
    admin.fails(
        "host invite node 127.0.0.1 --dir hospital --out hospital/root.key",
        1,
        "not an invitation",
    )?;
    admin.fails("host join hospital/root.key --dir n1", 2, "not an invitation")?;
    admin.ok(&format!(
        "host invite node 127.0.0.1 --dir hospital --bind 127.0.0.1 --http 127.0.0.1:{http} --out first"
    ))?;
    ensure!(fs::metadata(dir.path().join("first"))?.permissions().mode() & 0o077 == 0);
    admin.ok("host join first --dir n1")?;
    let _n1 = Service::start("reeve-registry", &dir.path().join("n1/registry.toml"))?;
    ensure!(admin.ok("host join first --dir n1")?.contains("already joined"));
    let bootstrap = "data/bootstrap.json";
    ensure!(!dir.path().join("n1").join(bootstrap).exists());

    let (api, peer, http) = (ports[3], ports[4], ports[5]);
    let second = format!(
        "host invite node 127.0.0.1 --dir hospital --port {api} --peer-port {peer} --http 127.0.0.1:{http}"
    );
    wait("the first node", || {
        let printed = admin.ok(&format!("{second} --dry-run"))?;
        ensure!(printed.contains("usable once") && printed.contains("nothing was changed"), "{printed}");
        Ok(())
    })?;
    ensure!(dir.path().join("hospital/n1").join(bootstrap).exists());
    admin.ok(&format!("{second} --out second"))?;
    ensure!(!dir.path().join("hospital/n1").join(bootstrap).exists(), "bootstrap.json was not removed");
    admin.fails("host join second --dir n1", 4, "`advertise.api` differs")?;
    fs::write(dir.path().join("other.key"), "another key")?;
    admin.fails("host join second --dir n2 --root-key other.key", 4, "holds another key")?;
    ensure!(admin.ok("host join second --dir n2")?.contains("joined as node 2"));
    admin.fails("host join second --dir n3", 1, "has not joined")?;
    for file in ["hospital/n1/registry.toml", "n1/registry.toml", "n2/registry.toml"] {
        ensure!(
            fs::metadata(dir.path().join(file))?.permissions().mode() & 0o077 == 0,
            "others can read {file}"
        );
    }
    let _n2 = Service::start("reeve-registry", &dir.path().join("n2/registry.toml"))?;
    ensure!(admin.ok(&format!("{second} --dry-run"))?.contains("remove-node 2"));

    let (port, http) = (ports[6], ports[7]);
    let agent = format!(
        "host invite agent 127.0.0.1 --region VN --group vn-1 --allow 127.0.0.1 --http 127.0.0.1:{http}"
    );
    admin.fails(&agent, 2, "--name")?;
    admin.ok(&format!("{agent} --name db1 --port {api} --out agent"))?;
    admin.fails("host join agent --dir db1", 4, "another program listens")?;
    admin.ok(&format!("{agent} --name DB1 --port {port} --out agent"))?;
    let old_pgbackrest = dir.path().join("bin/pgbackrest");
    fs::create_dir(dir.path().join("bin"))?;
    fs::write(&old_pgbackrest, "#!/bin/sh\necho pgBackRest 2.33\n")?;
    fs::set_permissions(&old_pgbackrest, Permissions::from_mode(0o755))?;
    admin.fails("host join agent --dir db1", 4, "pgBackRest 2.33 is too old")?;
    ensure!(!dir.path().join("db1").exists());
    let joined = admin.ok("host join agent --dir db1 --allow-no-pitr")?;
    ensure!(
        joined.contains("db1 in group vn-1") && joined.contains("pgBackRest 2.33 is too old"),
        "{joined}"
    );
    admin.fails(&format!("{agent} --name db2 --timeout 2s"), 4, "has never started")?;
    let mut db1 = Service::start("reeve-agent", &dir.path().join("db1/agent.toml"))?;
    ensure!(admin.ok(&format!("{agent} --name db2 --dry-run"))?.contains("standby of db1"));
    admin.ok(&format!("{agent} --name db1 --port {port} --out again"))?;
    admin.fails("host join again --dir empty", 4, "holds no data")?;
    ensure!(!dir.path().join("empty").exists());
    ensure!(admin.ok("host join again --dir db1")?.contains("already joined"));

    let data_dir = dir.path().join("db1/postgres");
    let before = postmaster(&data_dir)?;
    ensure!(db1.end(Signal::USR1)?.success());
    let mut next = Service::start("reeve-agent", &dir.path().join("db1/agent.toml"))?;
    ensure!(postmaster(&data_dir)? == before, "PostgreSQL was restarted");
    ensure!(next.end(Signal::USR1)?.success());
    ensure!(next.stop_postgres()? == "PostgreSQL has stopped" && postmaster(&data_dir).is_err());
    ensure!(next.stop_postgres()? == "PostgreSQL was not running");
    Ok(())
}

/// Runs `reeve` in the given folder, which also holds the context file. The subfolder `bin` comes first on the PATH.
struct Admin<'a>(&'a Path);

impl Admin<'_> {
    /// Runs a command, and returns its exit code and standard error.
    fn run(&self, words: &str) -> Result<(Option<i32>, String)> {
        let output = Command::new(program("reeve")?)
            .args(words.split(' '))
            .current_dir(self.0)
            .env("REEVE_CONFIG", self.0.join("context.toml"))
            .env("PATH", format!("{}/bin:{}", self.0.display(), std::env::var("PATH")?))
            .output()?;
        Ok((output.status.code(), String::from_utf8(output.stderr)?))
    }

    fn ok(&self, words: &str) -> Result<String> {
        let (code, messages) = self.run(words)?;
        ensure!(code == Some(0), "reeve {words}: {messages}");
        Ok(messages)
    }

    fn fails(&self, words: &str, expected: i32, why: &str) -> Result<()> {
        let (code, messages) = self.run(words)?;
        ensure!(code == Some(expected) && messages.contains(why), "reeve {words}: {code:?} {messages}");
        Ok(())
    }
}
