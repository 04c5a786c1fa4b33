//! Runs the commands of docs/guides/pull-requests.md, with the guide's own identities and policy.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;
use tempfile::TempDir;

use crate::fixtures::reeve_program;
use crate::migrations::fixture::{Channel, interop_libraries};

const GUIDE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/pull-requests.md"));
const INIT: &str = "CREATE TABLE patient (id serial PRIMARY KEY, name text NOT NULL, phone text, fax text);";
const REQUIRE_PHONE: &str = "ALTER TABLE patient ALTER phone SET NOT NULL;";
const RULES: &str = r#"
[tables."public.patient"]
id = "keep"
name = { fake = "name" }
phone = { constant = "0" }
fax = "null"
"#;
/// Stands for the application's tests. It adds a row, and counts all rows and the unmasked ones.
const TESTS: &str = r#"
const { PrismaPg } = require("@prisma/adapter-pg");
new PrismaPg({ connectionString: process.env.DATABASE_URL }).connect().then(async (db) => {
  const query = (sql) => db.queryRaw({ sql, args: [], argTypes: [] });
  await query("INSERT INTO patient (name, phone) VALUES ('test', '1')");
  const found = await query(
    "SELECT 'rows=' || count(*) || ' unmasked=' || count(*) FILTER (WHERE name = 'Zebulon') FROM patient");
  console.log(found.rows[0][0]);
  await db.dispose();
});
"#;
const NPM: &str = "npm() { node tests.cjs; }";
const IS_REQUIRED: &str =
    "SELECT attnotnull FROM pg_attribute WHERE attrelid = 'patient'::regclass AND attname = 'phone'";

/// A checkout of the application, and the guide's scripts.
struct Ci<'a> {
    app: Channel<'a>,
    checkout: TempDir,
    enroll: &'static str,
    opened: &'static str,
    closed: &'static str,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_request_is_rehearsed_previewed_and_released_by_deployers() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).members(2).direct().start().await?;
    fleet.wait_replicated("vn-1").await?;
    fleet.add_backup_stores(0).await?;
    let [set_up, enroll, opened, closed, release] = blocks("sh")[..] else {
        anyhow::bail!("the guide does not have five scripts");
    };
    let app = Channel::new(&fleet, "shop", &[("1_init.sql", INIT)]).await?;
    let ci = Ci { app, checkout: tempfile::tempdir()?, enroll, opened, closed };
    ci.set_up(set_up).await.context("setting up")?;
    ci.a_rehearsal_finds_the_tenant_that_fails().await.context("a failing rehearsal")?;
    ci.a_preview_is_made_and_replaced().await.context("a preview")?;
    ci.real_tenants_are_out_of_reach().context("refusals")?;
    ci.closing_leaves_nothing().context("closing")?;
    ci.a_preview_from_seeds_copies_no_row().context("seeds")?;
    ci.psql_needs_its_own_format_for_a_branch_that_maps_a_role().context("psql")?;

    ci.job("release", &release.replace("--wait", "--wait --soak 0s"), 0, &[])?;
    ci.app.expect_versions("cho-ray=2 hue=2 vinh=2")?;
    drop(ci);
    fleet.shutdown().await
}

fn blocks(language: &str) -> Vec<&'static str> {
    let opening = format!("```{language}\n");
    GUIDE.split(opening.as_str()).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

impl Ci<'_> {
    async fn set_up(&self, script: &str) -> Result<()> {
        let app = &self.app;
        app.expect("backup policy --every off", 0, &[])?;
        app.onboard("vn", &["cho-ray", "hue", "vinh"]).await?;
        let rows = "INSERT INTO patient (name, phone, fax) SELECT 'Zebulon', '0917', '028' FROM generate_series(1, 3)";
        for slug in ["cho-ray", "hue", "vinh"] {
            app.sql(slug, rows).await?;
        }
        app.sql("vinh", "UPDATE patient SET phone = NULL WHERE id = 2").await?;
        app.expect("backup create cho-ray", 0, &[])?;
        app.expect("backup create vinh", 0, &[])?;

        fs::create_dir_all(self.checkout.path().join("db/migrations"))?;
        self.write("db/migrations/1_init.sql", INIT)?;
        self.write("tests.cjs", TESTS)?;
        self.write("mask.toml", RULES)?;
        self.write("deployers.cedar", &blocks("cedar").concat())?;
        let files = app.fleet.admin_files();
        let [ca, cert, key] = [files.ca, files.cert, files.key].map(|path| path.display().to_string());
        let flags = format!("--nodes $NODES --ca {ca} --cert {cert} --key {key}");
        let signup = "reeve enrollment-token create --role provisioner --name signup --out signup.token";
        self.shell(&flags, &format!("{script}{signup}"), 0, &["which fit the columns of"])?;
        // The previews below show that these rules did not replace the approved ones.
        self.write("partial.toml", &RULES.replace("fax = \"null\"\n", ""))?;
        self.shell(&flags, "reeve mask approve shop partial.toml", 10, &["public.patient.fax has no rule"])
    }

    async fn a_rehearsal_finds_the_tenant_that_fails(&self) -> Result<()> {
        self.write("db/migrations/2_phone.sql", REQUIRE_PHONE)?;
        let table = [
            "cho-ray 2_phone.sql passed AccessExclusiveLock on public.patient",
            "hue - not checked",
            "vinh 2_phone.sql failed",
            "23502",
            "1 passed, 1 failed, 1 not checked; the oldest backup, of cho-ray,",
        ];
        self.job("pull-request", self.opened, 10, &table)?;
        self.app.expect_versions("cho-ray=1 hue=1 vinh=1")?;
        self.app.expect_sql("cho-ray", IS_REQUIRED, "f").await?;
        self.app.expect("tenant copies", 0, &["no copies"])?;

        self.write("db/migrations/2_phone.sql", "ALTER TABLE patient DROP COLUMN fax;")?;
        let two = "reeve schema rehearse shop db/migrations --tenant cho-ray,hue -o jsonl";
        self.job("pull-request", two, 1, &[r#""dropped_values":3"#, "1 of 2 tenants were not checked"])?;
        self.app.expect_sql("cho-ray", "SELECT count(fax) FROM patient", "3").await?;
        self.app.expect("backup create hue", 0, &[]).map(drop)
    }

    async fn a_preview_is_made_and_replaced(&self) -> Result<()> {
        let corrected = format!("UPDATE patient SET phone = '' WHERE phone IS NULL;\n{REQUIRE_PHONE}");
        self.write("db/migrations/2_phone.sql", &corrected)?;
        // The second run does not see the row that the first one added.
        for _ in 0..2 {
            self.job("pull-request", self.opened, 0, &["3 passed, 0 failed", "rows=4 unmasked=0"])?;
        }
        self.app.expect_sql("pr-7", IS_REQUIRED, "t").await?;
        self.app.expect_sql("cho-ray", IS_REQUIRED, "f").await?;

        let refused = "reeve tenant clone pr-7 --from cho-ray --expire-after 31d";
        self.job("pull-request", refused, 2, &["--expire-after"])?;
        self.app.expect_sql("pr-7", "SELECT count(*) FROM patient", "4").await
    }

    fn real_tenants_are_out_of_reach(&self) -> Result<()> {
        for (identity, command, code) in [
            ("pull-request", "schema push shop db/migrations", 5),
            ("pull-request", "url cho-ray --read-only --reason curious", 5),
            ("pull-request", "tenant delete cho-ray --confirm cho-ray", 5),
            ("pull-request", "tenant clone pr-8 --from cho-ray --mask mask.toml", 5),
            ("pull-request", "tenant clone hue --from cho-ray", 4),
            ("release", "tenant clone pr-7 --from cho-ray", 4),
        ] {
            self.job(identity, &format!("reeve {command}"), code, &[])?;
        }
        self.job("signup", "reeve tenant delete hue --confirm hue", 5, &["hue was not deleted"])
    }

    fn closing_leaves_nothing(&self) -> Result<()> {
        let preview = self.app.admin.json("tenant get pr-7", 0)?;
        let channel = preview["schema_channel"].as_str().context("the preview has no channel")?;
        // The second run finds no preview, and succeeds too.
        for _ in 0..2 {
            self.job("pull-request", self.closed, 0, &[])?;
        }
        self.app.expect("tenant copies", 0, &["no copies"])?;
        self.app.expect(&format!("schema show {channel}"), 3, &[]).map(drop)
    }

    fn a_preview_from_seeds_copies_no_row(&self) -> Result<()> {
        let script = "export DATABASE_URL=$(reeve tenant clone pr-7 --seeds shop --migrations db/migrations)\nnpm test";
        self.job("pull-request", script, 0, &["rows=1 unmasked=0"])?;
        self.job("pull-request", self.closed, 0, &[])
    }

    fn psql_needs_its_own_format_for_a_branch_that_maps_a_role(&self) -> Result<()> {
        self.write("db/migrations/3_grant.sql", "GRANT SELECT ON patient TO app;")?;
        let role = "--role app=application";
        let rehearse = format!("reeve schema rehearse shop db/migrations --tenant hue {role}");
        self.job("pull-request", &rehearse, 0, &["3_grant.sql passed"])?;
        // Prisma checks the certificate only with `sslaccept`.
        for (format, code, text) in [("", 2, "\"sslaccept\""), ("--format libpq", 0, "psql=3")] {
            let script = format!(
                "url=$(reeve tenant clone pr-7 --from cho-ray --migrations db/migrations {role} {format})\n\
                 psql \"$url\" -XAtc \"SELECT 'psql=' || count(*) FROM patient\""
            );
            self.job("pull-request", &script, code, &[text])?;
        }
        fs::remove_file(self.checkout.path().join("db/migrations/3_grant.sql"))?;
        self.job("pull-request", self.closed, 0, &[])
    }

    fn write(&self, path: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.checkout.path().join(path), text)?)
    }

    /// Enrolls with an identity's token, and runs the script.
    fn job(&self, identity: &str, script: &str, code: i32, texts: &[&str]) -> Result<()> {
        self.shell("", &format!("TOKEN_FILE={identity}.token\n{}{script}", self.enroll), code, texts)
    }

    /// Runs a script in the checkout, with `flags` added to each `reeve` command.
    fn shell(&self, flags: &str, script: &str, code: i32, texts: &[&str]) -> Result<()> {
        let ran = Command::new("sh")
            .args(["-ec", &format!("reeve() {{ \"$PROGRAM\" \"$@\" {flags}; }}\n{NPM}\n{script}")])
            .env("NODE_PATH", format!("{}/node_modules", interop_libraries()?))
            .current_dir(self.checkout.path())
            .env("PROGRAM", reeve_program())
            .env("NODES", self.app.fleet.addresses().join(","))
            .env("PR", "7")
            .env("TMPDIR", self.checkout.path())
            .env("REEVE_CONFIG", self.checkout.path().join("config.toml"))
            .stdin(Stdio::null())
            .output()?;
        let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
        let joined = output.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_expected = ran.status.code() == Some(code) && texts.iter().all(|text| joined.contains(text));
        ensure!(is_expected, "{script}\nended with {}; expected {code} and {texts:?}:\n{output}", ran.status);
        ensure!(!output.contains("Zebulon"), "{output}");
        Ok(())
    }
}
