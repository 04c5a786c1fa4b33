//! Creates, inspects and deletes a tenant in `reeve dev`, checking output and exit codes.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::fixtures::reeve_program;

/// A running `reeve dev`, with its own context file.
struct Dev {
    child: Child,
    output: BufReader<ChildStdout>,
    folder: tempfile::TempDir,
}

/// The user's existing contexts. One is already named `dev`.
const BEFORE: &str = r#"
current = "hospital"
[contexts]
hospital = { nodes = ["n1.example:7400"], ca = "/ca", cert = "/cert", key = "/key" }
dev = { nodes = ["dev.example:7400"], ca = "/ca", cert = "/cert", key = "/key" }
"#;

impl Dev {
    /// Starts `reeve dev`, and waits for its banner.
    fn start() -> Dev {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("config.toml"), BEFORE).unwrap();
        let mut child = reeve(folder.path())
            .args(["dev", "--tenants", "1", "--examples"])
            .arg(examples())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let ready = output.by_ref().lines().any(|line| line.unwrap().contains("Press Ctrl-C to stop"));
        assert!(ready, "the fleet did not come up");
        Dev { child, output, folder }
    }

    fn run(&self, args: &[&str]) -> (i32, String, String) {
        let Output { status, stdout, stderr } = reeve(self.folder.path()).args(args).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (status.code().unwrap(), text(stdout), text(stderr))
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn ok(&self, args: &[&str]) -> String {
        let (code, out, err) = self.run(args);
        assert_eq!(code, 0, "{args:?}\n{out}\n{err}");
        out
    }

    fn json(&self, args: &[&str]) -> serde_json::Value {
        let args = [args, &["-o", "json"]].concat();
        serde_json::from_str(&self.ok(&args)).unwrap()
    }

    /// Runs a command that must fail with this exit code and reason.
    fn refused(&self, code: i32, reason: &str, args: &[&str]) {
        let (got, out, err) = self.run(args);
        assert_eq!(got, code, "{args:?}\n{out}\n{err}");
        assert!(err.contains(reason), "{args:?}: {reason} is missing in\n{err}");
    }
}

impl Dev {
    /// Enrolls a principal. Enrolling also creates a CLI context with the principal's name. Returns the path of the
    /// join token that was used.
    fn enroll(&self, role: &str, name: &str, nodes: &str) -> String {
        let token = self.folder.path().join(format!("{name}.token"));
        let token = token.to_str().unwrap();
        let made = ["cluster", "join-token", "--role", role, "--name", name, "--out", token];
        self.ok(&[&["--context", "dev"], &made[..]].concat());
        self.ok(&["cluster", "enroll", "--token-file", token, "--nodes", nodes, "--name", name]);
        token.to_owned()
    }

    /// Sends SIGINT, and checks that `reeve dev` exits cleanly and reports that its data is deleted.
    fn end(&mut self) {
        kill_process(Pid::from_raw(self.child.id() as i32).unwrap(), Signal::INT).unwrap();
        let mut output = String::new();
        self.output.read_to_string(&mut output).unwrap();
        assert!(
            self.child.wait().unwrap().success() && output.ends_with("its data is deleted\n"),
            "{output}"
        );
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = kill_process(Pid::from_raw(self.child.id() as i32).unwrap(), Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

fn reeve(folder: &Path) -> Command {
    let mut command = Command::new(reeve_program());
    command.env("REEVE_CONFIG", folder.join("config.toml")).env("NO_COLOR", "1").stdin(Stdio::null());
    command
}

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/examples")
}

#[test]
fn a_tenant_is_created_inspected_and_deleted_in_a_development_fleet() {
    let mut dev = Dev::start();

    assert!(dev.ok(&["cluster", "status"]).contains("leader"));
    assert_eq!(dev.json(&["group", "ls"])["groups"].as_array().map(Vec::len), Some(2));
    let created = [
        "tenant",
        "create",
        "my-clinic",
        "--region",
        "vn",
        "--domain",
        "my-clinic.example",
        "--channel",
        "ehr",
    ];
    dev.ok(&created);
    assert!(dev.ok(&["tenant", "ls"]).contains("my-clinic"));
    assert!(dev.ok(&["tenant", "get", "my-clinic"]).contains("my-clinic"));
    assert!(dev.ok(&["tenant", "status", "my-clinic"]).to_lowercase().contains("active"));
    let why = dev.ok(&["resolve", "my-clinic.example", "--explain"]);
    assert!(why.contains("verify-full") && why.contains("my-clinic"), "{why}");
    assert!(dev.ok(&["resolve", "my-clinic"]).contains("vn-1"));

    let operations = dev.ok(&["op", "ls"]);
    let id = operations.split_whitespace().find(|word| word.starts_with("op_")).unwrap();
    assert!(dev.ok(&["op", "get", id]).contains("create database"));
    dev.ok(&["op", "wait", id]);
    dev.ok(&["op", "watch", id]);
    assert!(dev.ok(&["audit", "tail", "--shard", "fleet", "--limit", "100"]).contains("member.report"));

    let span = ["--seconds", "1", "--warm-up", "0s"];
    let bench = |args: &[&str]| dev.json(&[&["bench"], args, &span].concat());
    let resolved = bench(&["resolve", "--in-flight", "4", "--level", "linearizable"]);
    assert!(
        resolved["count"].as_u64() > Some(0) && resolved["errors"] == serde_json::json!({}),
        "{resolved}"
    );
    // This run reaches `--changes-max` long before `--seconds`, so the count is the same even on a slow machine.
    let write = "bench write --in-flight 4 --changes-max 20 --seconds 120 --warm-up 0s";
    assert_eq!(dev.json(&write.split(' ').collect::<Vec<_>>())["count"], 20);
    let watched = bench(&["watch", "--watchers", "3"]);
    assert!(watched["count"].as_u64() >= Some(3), "{watched}");
    dev.refused(1, "NOT_OFFERED", &[&["bench", "empty"][..], &span].concat());

    let export = dev.folder.path().join("audit.jsonl");
    let file = export.to_str().unwrap();
    dev.ok(&["audit", "export", file]);
    dev.ok(&["audit", "verify", file]);
    let mut bytes = std::fs::read(&export).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&export, bytes).unwrap();
    dev.refused(1, "line", &["audit", "verify", file]);

    dev.refused(4, "CLAIM_TAKEN", &created);
    dev.refused(2, "BAD_FIELD", &["tenant", "create", "Bad_Slug", "--region", "vn", "--channel", "ehr"]);
    dev.refused(3, "REGION_UNKNOWN", &["tenant", "create", "far", "--region", "mars", "--channel", "ehr"]);
    dev.refused(3, "TENANT_NOT_FOUND", &["resolve", "nobody.example"]);
    dev.refused(3, "OPERATION_NOT_FOUND", &["op", "get", "op_0000000000000000"]);
    dev.refused(8, "42P01", &["tenant", "create", "ill-fated", "--region", "vn", "--channel", "ehr-broken"]);
    dev.refused(2, "CONFIRMATION_MISSING", &["tenant", "delete", "my-clinic", "--confirm", "my-clinik"]);

    let nodes = dev.json(&["cluster", "status"])["nodes"][0]["api_address"].as_str().map(str::to_owned);
    let nodes = nodes.unwrap_or_else(|| panic!("{}", dev.json(&["cluster", "status"])));
    let connect = ["bench", "connect", "my-clinic.example", "my-clinic", "--rounds", "3"];
    // Only services may read passwords.
    dev.refused(5, "PERMISSION_DENIED", &connect);
    dev.enroll("service", "ehr", &nodes);
    let connected = dev.json(&[&["--context", "ehr"], &connect[..]].concat());
    let times = connected["times"].as_array().unwrap();
    let counts: Vec<_> = times.iter().map(|part| part["count"].as_u64()).collect();
    // `counts` has the number of samples for each of the benchmark's six measurements. Five are taken once per
    // tenant: resolving, fetching the password, connecting, a first statement and a second statement. The sixth,
    // switching between tenants, is taken once per tenant in each of the three rounds.
    assert_eq!(counts, [2, 2, 2, 2, 2, 6].map(Some), "{connected}");

    let token = dev.enroll("auditor", "vera", &nodes);
    dev.ok(&["--context", "vera", "tenant", "ls"]);
    dev.refused(
        5,
        "PERMISSION_DENIED",
        &["--context", "vera", "tenant", "delete", "my-clinic", "--confirm", "my-clinic"],
    );
    dev.refused(
        5,
        "TOKEN_USED",
        &["cluster", "enroll", "--token-file", &token, "--nodes", &nodes, "--name", "eve"],
    );
    assert!(dev.ok(&["context", "ls"]).contains("vera"));
    dev.ok(&["context", "use", "dev"]);

    dev.ok(&["tenant", "delete", "my-clinic", "--confirm", "my-clinic"]);
    dev.refused(3, "TENANT_NOT_FOUND", &["resolve", "my-clinic.example"]);

    dev.end();
    let left = std::fs::read_to_string(dev.folder.path().join("config.toml")).unwrap();
    assert!(
        left.contains("current = \"hospital\"")
            && left.contains("dev.example")
            && left.contains("[contexts.vera]"),
        "{left}"
    );
}
