//! Checks that a command overwrites only files that the same command wrote. Files that the command wrote in the
//! previous release count too.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::fixtures::admin::Admin;
use crate::fixtures::reeve_program;

const FOREIGN: &str = "[mine]\nhost=db.example\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_replace_their_own_files_and_no_others() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().nodes(1).regions(no_regions).start().await?;
    let admin = Admin::of(&fleet)?;
    let tokens = tempfile::tempdir()?;
    let token = tokens.path().join("token").display().to_string();
    admin.json(&format!("cluster join-token --role service --name a --out {token}"), 0)?;
    let enroll = format!("cluster enroll --token-file {token} --name a --dir DIR");

    let run = |words: &str| -> Result<(Option<i32>, String)> {
        if !words.starts_with("man ") && !words.starts_with("cluster init ") {
            return admin.code_and_output(words);
        }
        // `man` and `cluster init` work without a fleet.
        let ran = Command::new(reeve_program())
            .args(words.split(' '))
            .env("REEVE_CONFIG", tokens.path().join("config.toml"))
            .output()?;
        Ok((ran.status.code(), String::from_utf8(ran.stderr)?))
    };

    // Each case lists a command, an output file, and whether the command may replace its own earlier output.
    for (command, file, replaces) in [
        ("audit export DIR/f", "f", true),
        ("debug bundle DIR/f", "f", true),
        ("isolation test --all --junit DIR/f", "f", true),
        ("cluster join-token --role service --name b --out DIR/f", "f", true),
        ("enrollment-token create --name c --out DIR/f", "f", true),
        ("man DIR", "reeve-tenant.1", true),
        ("cluster snapshot save DIR/f", "f", false),
        ("service-file DIR/f", "f", false),
        ("service-file DIR/f --watch", "f", false),
        ("pgbouncer-ini DIR/f", "f", false),
        ("pgbouncer-ini DIR/f", "f.hba", false),
        ("cluster init --name other --regions vn --dir DIR --no-context", "root.key", false),
        ("cluster init --name other --regions vn --dir DIR --no-context", "admin/admin.key", false),
        (&enroll, "root.crt", false),
        (&enroll, "client.crt", false),
    ] {
        let dir = tempfile::tempdir()?;
        let words = command.replace("DIR", &dir.path().display().to_string());
        let path = dir.path().join(file);
        fs::create_dir_all(path.parent().unwrap_or(dir.path()))?;
        fs::write(&path, FOREIGN)?;
        let (code, output) = run(&words)?;
        let named = dir.path().join(file.split('/').next().unwrap_or(file));
        ensure!(code != Some(0) && output.contains(&named.display().to_string()), "{command}: {output}");
        ensure!(fs::read_to_string(&path)? == FOREIGN, "{command} changed {file}");
        if replaces {
            // A command may also replace an empty file, such as one from `mktemp`.
            fs::write(&path, "")?;
            for attempt in ["first", "second"] {
                let (code, output) = run(&words)?;
                // `isolation test` fails because this fleet has no tenants, but it still writes its report.
                let is_done = code == Some(0) || output.contains("nothing was checked");
                ensure!(is_done && fs::metadata(&path)?.len() > 0, "{command}, {attempt}: {output}");
            }
        }
    }

    // The refused enrollments above did not use up the token, so `cluster enroll` must succeed now. The command must
    // also accept an existing `root.crt` that holds the cluster's own root certificate.
    let dir = tempfile::tempdir()?;
    fs::copy(fleet.admin_files().ca, dir.path().join("root.crt"))?;
    fs::write(dir.path().join("audit.jsonl.part"), FOREIGN)?;
    admin.json(&format!("audit export {}/audit.jsonl", dir.path().display()), 0)?;
    ensure!(fs::read_to_string(dir.path().join("audit.jsonl.part"))? == FOREIGN);
    admin.json(&enroll.replace("DIR", &dir.path().display().to_string()), 0)?;
    fleet.shutdown().await
}
