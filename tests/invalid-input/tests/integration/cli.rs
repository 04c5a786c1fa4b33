//! Runs `reeve` with invalid input. Checks the exit code and the output, and that the fleet did not change.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result};
use reeve_client::v1::Role;
use reeve_client::{KeyRequest, join};
use reeve_invalid_input::fixture::{TestFleet, spoilt};

use crate::certificates::{Leaf, mistaken};
use crate::{ChangeDetector, Tally, cli_scenarios};

/// The exit codes, from docs/reference/cli.md.
pub const USAGE: i32 = 2;
const NOT_FOUND: i32 = 3;
pub const CONFLICT: i32 = 4;
const NOT_ALLOWED: i32 = 5;
const UNAVAILABLE: i32 = 6;

/// A command's arguments, its expected exit code, and the texts that its stderr must contain.
pub struct CliCase {
    pub words: Vec<String>,
    code: i32,
    expected_text: Vec<&'static str>,
}

pub async fn play(world: &TestFleet, watch: &mut ChangeDetector, tally: &mut Tally) -> Result<()> {
    let program = CliRunner::of(world)?;
    let spent = program.spent().await?;
    let garbage = world.folder().join("garbage.token");
    std::fs::write(&garbage, "jt_of_nobody")?;
    watch.forget().await?;
    let mut rows = table(world);
    rows.extend(folders(world));
    rows.push(row(
        &["cluster", "enroll", "--token-file", text(&spent), "--name", "x"],
        NOT_ALLOWED,
        &["field: token", "TOKEN_USED"],
    ));
    rows.push(row(
        &["cluster", "enroll", "--token-file", text(&garbage), "--name", "x"],
        USAGE,
        &["garbage.token"],
    ));
    for row in rows {
        let ran = program.run(&row.words)?;
        let mut faults = row.faults(&ran);
        faults.extend(watch.changes().await?);
        tally.note(&format!("reeve {}", row.words.join(" ")), faults, &shown(&ran));
    }
    for row in program.connection_cases() {
        let ran = program.bare(&row.words)?;
        let mut faults = row.faults(&ran);
        faults.extend(watch.changes().await?);
        tally.note(&format!("reeve {}", row.words.join(" ")), faults, &shown(&ran));
    }
    for row in program.mistaken()? {
        let ran = program.bare(&row.words)?;
        let mut faults = row.faults(&ran);
        faults.extend(watch.changes().await?);
        tally.note(&format!("reeve {}", row.words.join(" ")), faults, &shown(&ran));
    }
    cli_scenarios::play(&program, watch, tally).await?;
    watch.forget().await
}

/// The cases for schema folders with an invalid `versions.toml`.
fn folders(world: &TestFleet) -> impl Iterator<Item = CliCase> {
    let expected_text = [
        ["version 2 is missing", "number them"],
        ["version 1 is listed twice", "number them"],
        ["V001__people.sql was changed", "revert the file"],
        ["is outside the folder", "put it inside"],
    ];
    spoilt().into_iter().zip(expected_text).map(|((channel, _), [what, next])| {
        let folder = world.folder().join(channel).display().to_string();
        row(&["schema", "push", channel, &folder], USAGE, &["versions.toml", what, next])
    })
}

fn table(world: &TestFleet) -> Vec<CliCase> {
    let create = |more: &[&str], code, expected_text: &[&'static str]| {
        let mut words = vec!["tenant", "create", "da-nang", "--region", "vn"];
        if !more.contains(&"--channel") {
            words.extend(["--channel", "ehr"]);
        }
        words.extend(more);
        row(&words, code, expected_text)
    };
    let operation = world.operation.as_str();
    vec![
        row(
            &["tenant", "create", "Chợ Rẫy", "--region", "vn", "--channel", "ehr"],
            USAGE,
            &["slug", "BAD_FIELD"],
        ),
        row(
            &["tenant", "create", "cho-ray", "--region", "vn", "--channel", "ehr"],
            CONFLICT,
            &["cho-ray already exists", "field: slug", "CLAIM_TAKEN"],
        ),
        row(
            &["tenant", "create", "da-nang", "--region", "mars", "--channel", "ehr"],
            NOT_FOUND,
            &["mars", "field: --region", "REGION_UNKNOWN"],
        ),
        row(
            &["tenant", "create", "da-nang", "--region", "eu", "--channel", "ehr"],
            CONFLICT,
            &["eu", "field: --region", "NO_CAPACITY"],
        ),
        row(&["tenant", "create", "da-nang", "--region", "A!", "--channel", "ehr"], USAGE, &["--region: "]),
        create(
            &["--domain", "cho-ray.example"],
            CONFLICT,
            &["domain cho-ray.example", "field: --domain", "CLAIM_TAKEN"],
        ),
        create(&["--domain", "a b"], USAGE, &["domain"]),
        create(&["--domain", "10.0.0.1"], USAGE, &["domain"]),
        create(&["--header", "X Tenant: a"], USAGE, &["header"]),
        create(&["--header", "X-Tenant: a\r\nX-Admin: b"], USAGE, &["header"]),
        create(&["--subject", "nobody"], USAGE, &["subject"]),
        create(&["--allow", "10.0.0.1/8"], USAGE, &["--allow: "]),
        create(&["--allow-region", "A!"], USAGE, &["--allow-region: "]),
        create(&["--channel", "../ehr"], USAGE, &["--channel: "]),
        create(&["--connections", "100000"], USAGE, &["--connections: "]),
        create(&["--connections", "-1"], USAGE, &["'-1'"]),
        create(&["--schema-version", "99999999999"], USAGE, &["--schema-version"]),
        create(&["--class", "giant"], USAGE, &["--class"]),
        create(&["--label", "x"], USAGE, &["--label"]),
        create(&["--label", &format!("a={}", "x".repeat(256))], USAGE, &["--label: "]),
        create(&["--display-name", "a\nb"], USAGE, &["--display-name: "]),
        create(&["--request-id", TestFleet::USED_ID], USAGE, &["field: --request-id", "REQUEST_ID_REUSED"]),
        create(&["--request-id", "a b"], USAGE, &["--request-id: "]),
        create(&["--nonsense"], USAGE, &["--nonsense"]),
        row(&["tenant", "get", "nobody"], NOT_FOUND, &["nobody", "TENANT_NOT_FOUND"]),
        row(&["tenant", "get", "a b"], USAGE, &["tenant", "BAD_FIELD"]),
        row(&["tenant", "get", &"x".repeat(5_000)], USAGE, &["tenant", "BAD_FIELD"]),
        row(&["tenant", "status", "../x"], USAGE, &["tenant"]),
        row(&["tenant", "delete", "cho-ray", "--confirm", "bach-mai"], USAGE, &["cho-ray"]),
        row(&["tenant", "delete", "cho-ray"], USAGE, &["--confirm"]),
        row(&["tenant", "delete", "nobody", "--confirm", "nobody"], NOT_FOUND, &["TENANT_NOT_FOUND"]),
        row(&["tenant", "allowlist", "cho-ray", "10.0.0.1/8"], USAGE, &["cidrs: "]),
        row(&["tenant", "ls", "--state", "sleeping"], USAGE, &["--state"]),
        row(&["tenant", "ls", "--region", "A!"], USAGE, &["region"]),
        row(&["op", "get", "nope"], USAGE, &["operation"]),
        row(&["op", "get", "op_0123456789abcdef"], NOT_FOUND, &["OPERATION_NOT_FOUND"]),
        row(&["op", "cancel", operation], CONFLICT, &["OPERATION_ENDED"]),
        row(&["op", "retry", operation], CONFLICT, &["OPERATION_ENDED"]),
        row(&["op", "limits", "--per-server", "0"], USAGE, &["per"]),
        row(&["op", "limits", "--per-region", "100000"], USAGE, &["per"]),
        row(&["op", "ls", "--tenant", "a b"], USAGE, &["tenant"]),
        row(&["group", "ls", "--region", "A!"], USAGE, &["region"]),
        row(&["isolation", "report", "--group", "nowhere"], NOT_FOUND, &["GROUP_NOT_FOUND"]),
        row(&["isolation", "scan", "nobody"], NOT_FOUND, &["TENANT_NOT_FOUND"]),
        row(&["secret", "rotate", "cho-ray", "--grace", "100d"], USAGE, &["grace"]),
        row(&["secret", "rotate", "cho-ray", "--grace", "soon"], USAGE, &["--grace"]),
        row(&["alert", "ack", "nope"], USAGE, &["alert"]),
        row(&["alert", "ack", "a_0123456789abcdef"], NOT_FOUND, &["ALERT_NOT_FOUND"]),
        row(&["alert", "test", "--note", "a\nb"], USAGE, &["note"]),
        row(&["cluster", "remove-node", "77", "--confirm", "hospital/77"], NOT_FOUND, &["no node 77"]),
        row(&["cluster", "remove-node", "1", "--confirm", "hospital/2"], USAGE, &["hospital/1"]),
        row(&["cluster", "remove-node", "one"], USAGE, &["one"]),
        row(&["cluster", "transfer-leader", "--to", "77"], NOT_FOUND, &["NODE_NOT_FOUND"]),
        row(
            &["cluster", "join-token", "--role", "agent", "--name", "a", "--region", "mars"],
            NOT_FOUND,
            &["REGION_UNKNOWN"],
        ),
        row(&["cluster", "join-token", "--role", "auditor", "--name", "a b"], USAGE, &["name"]),
        row(&["cluster", "join-token", "--role", "king", "--name", "a"], USAGE, &["--role"]),
        row(
            &["cluster", "join-token", "--role", "service", "--name", "a", "--tenant", "nobody"],
            NOT_FOUND,
            &["TENANT_NOT_FOUND"],
        ),
        row(&["resolve", "nobody.example"], NOT_FOUND, &["TENANT_NOT_FOUND"]),
        row(&["resolve", "a b"], USAGE, &["slug"]),
        row(&["resolve", "--header", "X-Tenant"], USAGE, &["header"]),
        row(&["audit", "tail", "--shard", "nope"], NOT_FOUND, &["nope", "TENANT_NOT_FOUND"]),
        row(&["audit", "tail", "--shard", "t_0123456789ab"], NOT_FOUND, &["t_0123456789ab"]),
        row(&["tenant", "ls", "--timeout", "soon"], USAGE, &["--timeout"]),
        row(&["tenant", "ls", "-o", "xml"], USAGE, &["--output"]),
    ]
}

impl CliCase {
    pub fn faults(&self, ran: &Output) -> Vec<String> {
        let output = String::from_utf8_lossy(&ran.stderr);
        let mut faults = Vec::new();
        if ran.status.code() != Some(self.code) {
            faults.push(format!("it exits with {:?} instead of {}", ran.status.code(), self.code));
        }
        if !ran.stdout.is_empty() {
            faults.push("it writes to stdout".to_owned());
        }
        if !output.lines().any(|line| line.starts_with("error: ")) {
            faults.push("it prints no error line".to_owned());
        }
        // A usage error gives its next step by pointing to `--help`.
        let next = ["  fix: ", "  try again in: ", "--help"];
        if !next.iter().any(|next| output.contains(next)) {
            faults.push("it gives no next step".to_owned());
        }
        let missing = self.expected_text.iter().filter(|expected_text| !output.contains(**expected_text));
        faults.extend(missing.map(|expected_text| format!("its stderr lacks {expected_text:?}")));
        faults
    }
}

pub struct CliRunner<'a> {
    pub world: &'a TestFleet,
    path: PathBuf,
}

impl CliRunner<'_> {
    fn of(world: &TestFleet) -> Result<CliRunner<'_>> {
        let path = reeve_local::program("reeve")?;
        Ok(CliRunner { world, path })
    }

    /// Runs `reeve` as the fleet's admin, against the target node.
    pub fn run(&self, words: &[String]) -> Result<Output> {
        self.run_at(&self.world.target_address, words)
    }

    /// Runs `reeve` as the fleet's admin, against this address.
    pub fn run_at(&self, node: &str, words: &[String]) -> Result<Output> {
        self.bare(&self.as_admin(words, node))
    }

    fn as_admin(&self, words: &[String], node: &str) -> Vec<String> {
        let files = self.world.fleet.admin_files();
        let mut all = words.to_vec();
        all.extend(["--nodes", node].map(str::to_owned));
        for (flag, file) in [("--ca", files.ca), ("--cert", files.cert), ("--key", files.key)] {
            all.extend([flag.to_owned(), file.display().to_string()]);
        }
        all
    }

    /// The command that `run` would execute, as a shell command line. This does not quote the arguments.
    pub fn line(&self, words: &[String]) -> String {
        let words = self.as_admin(words, &self.world.target_address);
        format!("{} {}", self.path.display(), words.join(" "))
    }

    /// The environment variables for `reeve`.
    pub fn environment(&self) -> [(&'static str, PathBuf); 2] {
        let config = self.world.folder().join("config.toml");
        [("REEVE_CONFIG", config), ("NO_COLOR", "1".into())]
    }

    /// Runs `reeve` with only these arguments, without the admin's connection flags.
    fn bare(&self, words: &[String]) -> Result<Output> {
        let ran = Command::new(&self.path).args(words).envs(self.environment()).stdin(Stdio::null()).output();
        ran.with_context(|| self.path.display().to_string())
    }

    /// Writes a used join token to a file, and returns its path.
    async fn spent(&self) -> Result<PathBuf> {
        let fleet = &self.world.fleet;
        let token = fleet.token(Role::Operator, "hoa", "", &[]).await?;
        join::enroll(&fleet.addresses(), &token, &KeyRequest::generate()?).await?;
        let file = self.world.folder().join("spent.token");
        std::fs::write(&file, token.to_string())?;
        Ok(file)
    }

    /// The cases for unusable client certificates, such as an expired certificate.
    fn mistaken(&self) -> Result<Vec<CliCase>> {
        let ca = self.world.fleet.admin_files().ca;
        let written = |(name, leaf, expected_text): (&str, Leaf, &'static str)| {
            let (cert, key) = (format!("{name}.crt"), format!("{name}.key"));
            let (cert, key) = (self.world.folder().join(cert), self.world.folder().join(key));
            std::fs::write(&cert, leaf.chain)?;
            std::fs::write(&key, leaf.key)?;
            let words = ["tenant", "ls", "--timeout", "5s", "--nodes", &self.world.target_address];
            let files = ["--ca", text(&ca), "--cert", text(&cert), "--key", text(&key)];
            Ok(row(&[words.as_slice(), &files].concat(), NOT_ALLOWED, &[expected_text]))
        };
        mistaken(self.world)?.into_iter().map(written).collect()
    }

    /// The cases for invalid connection flags: nodes, certificates and contexts.
    fn connection_cases(&self) -> Vec<CliCase> {
        let files = self.world.fleet.admin_files();
        let (ca, cert, key) = (text(&files.ca), text(&files.cert), text(&files.key));
        let node = self.world.fleet.dir().join("n1/node.key.pem");
        let address = self.world.target_address.as_str();
        let list = |more: &[&str], code, expected_text: &[&'static str]| {
            let mut words = vec!["tenant", "ls", "--timeout", "5s"];
            words.extend(more);
            row(&words, code, expected_text)
        };
        vec![
            list(&[], USAGE, &["--nodes"]),
            list(&["--nodes", address, "--ca", ca, "--cert", cert], USAGE, &["--key"]),
            list(
                &["--nodes", address, "--ca", "/nowhere.crt", "--cert", cert, "--key", key],
                NOT_ALLOWED,
                &["/nowhere.crt"],
            ),
            list(
                &["--nodes", address, "--ca", ca, "--cert", cert, "--key", text(&node)],
                NOT_ALLOWED,
                &["key"],
            ),
            list(
                &["--nodes", address, "--ca", ca, "--cert", ca, "--key", key],
                NOT_ALLOWED,
                &["certificate"],
            ),
            list(&["--nodes", "a b", "--ca", ca, "--cert", cert, "--key", key], USAGE, &["nodes"]),
            list(
                &["--nodes", "127.0.0.1:1", "--ca", ca, "--cert", cert, "--key", key],
                UNAVAILABLE,
                &["--nodes"],
            ),
            list(&["--context", "nobody"], USAGE, &["nobody"]),
        ]
    }
}

pub fn row(words: &[&str], code: i32, expected_text: &[&'static str]) -> CliCase {
    CliCase { words: self::words(words), code, expected_text: expected_text.to_vec() }
}

pub fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

pub fn shown(ran: &Output) -> String {
    let output: String = String::from_utf8_lossy(&ran.stderr).chars().take(700).collect();
    format!("{:?} {output}", ran.status.code())
}
