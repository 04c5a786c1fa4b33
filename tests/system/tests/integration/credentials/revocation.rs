//! Tests that revoking a person ends the access that the person created. The steps run in the fleet of `rotation`.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};

use crate::fixtures::admin::Admin;
use crate::fixtures::reeve_program;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Someone who runs `reeve` in a folder with their own contexts.
pub(super) struct Person(tempfile::TempDir);

impl Person {
    /// Enrolls an admin and an identity for `reeve psql`, as the guides do.
    pub(super) fn enroll(fleet: &Fleet, name: &str) -> Result<Person> {
        let person = Person(tempfile::tempdir()?);
        let token = person.0.path().join("own.token");
        let invite = format!("cluster join-token --role admin --name {name} --out {}", token.display());
        let (code, output) = Admin::of(fleet)?.code_and_output(&invite)?;
        ensure!(code == Some(0), "{output}");
        let nodes = fleet.addresses().join(",");
        person.run(&format!("cluster enroll --token-file own.token --nodes {nodes} --name hospital"))?;
        person.run(&format!("cluster join-token --role service --name {name}-sql --out sql.token"))?;
        person.run("cluster enroll --token-file sql.token --name hospital-sql")?;
        Ok(person)
    }

    /// Returns standard output. If the command fails, the error holds its standard error.
    pub(super) fn run(&self, words: &str) -> Result<String> {
        let ran = Command::new(reeve_program())
            .args(words.split(' '))
            .current_dir(self.0.path())
            .env("REEVE_CONFIG", self.0.path().join("config.toml"))
            .stdin(Stdio::null())
            .output()?;
        ensure!(ran.status.success(), "{words}: {}", String::from_utf8_lossy(&ran.stderr));
        Ok(String::from_utf8(ran.stdout)?.trim().to_owned())
    }
}

pub(super) async fn a_revoked_person_loses_all_access(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    const QUERY: &str = "psql cho-ray -- -XAtc select(6*7)";
    let vera = Person::enroll(fleet, "vera")?;
    vera.run("token create --role admin --name script")?;
    vera.run("cluster join-token --role operator --name bob --out bob.token")?;
    vera.run("cluster enroll --token-file bob.token --name bob")?;
    vera.run("context use hospital")?;
    ensure!(vera.run(QUERY)? == "42");
    let credential = || anyhow::Ok(admin.json("secret age cho-ray", 0)?["credentials"][0].clone());
    let before = credential()?["version"].clone();

    let (code, listed) = admin.code_and_output("principal revoke vera --dry-run")?;
    let parts = ["svc/vera-sql", "script", "cho-ray", "person/bob (needs --revoke-people)"];
    ensure!(code == Some(0) && parts.iter().all(|part| listed.contains(part)), "{listed}");
    let (code, refused) = admin.code_and_output("principal revoke vera --confirm vera")?;
    ensure!(code != Some(0) && refused.contains("CONSEQUENCES_NOT_ACCEPTED"), "{refused}");
    vera.run("whoami").context("after the refusal")?;

    admin.json("principal revoke vera --confirm vera --keep bob", 0)?;
    for words in ["whoami", QUERY] {
        ensure!(vera.run(words).is_err_and(|error| error.to_string().contains("was revoked")), "{words}");
    }
    ensure!(admin.code_and_output("token ls")?.1.contains("revoked"));
    vera.run("whoami --context bob")?;
    until("the password that Vera read to be replaced", TIMEOUT, async || {
        let now = credential()?;
        Ok((now["version"] != before && now["operation"] == "").then_some(()))
    })
    .await
}
