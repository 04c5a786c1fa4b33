//! Fills a tenant with invented patients and makes a masked copy in another group. Then searches all files for the
//! unmasked values.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use crate::backups::fixture::{GROUP, run, small_fleet};
use crate::fixtures::leak_scan;
use crate::migrations::fixture::Channel;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/releases");
const TARGET: &str = "eu-1";
/// Substrings of the original patient data. The test inserts ("plants") them, and the masking rules must remove them.
const PLANTED: [&str; 4] = ["Zebulon", "zebulon", "Quỳnh Xyzzy", "0917355501"];
const KEY: &str = "a-key-of-the-tests-own-0123456789";

const SCHEMA: &str = r#"
CREATE EXTENSION citext;
CREATE TYPE sex AS ENUM ('female', 'male');
CREATE DOMAIN code AS varchar(10) NOT NULL CHECK (VALUE ~ '^[A-Za-z]{7}[0-9]{3}$');
CREATE TABLE patient (
    id serial PRIMARY KEY, token uuid NOT NULL UNIQUE DEFAULT gen_random_uuid(), mrn code UNIQUE, name text NOT NULL,
    email citext UNIQUE, phone varchar(12), sex sex, born date NOT NULL, aliases text[], chart jsonb NOT NULL, scan bytea,
    sort_name text GENERATED ALWAYS AS (lower(name)) STORED);
CREATE MATERIALIZED VIEW names AS SELECT name FROM patient;
CREATE SCHEMA ward;
CREATE TABLE ward.visit (patient_id bigint NOT NULL REFERENCES patient, mrn text REFERENCES patient (mrn), at timestamptz NOT NULL)
    PARTITION BY HASH (patient_id);
CREATE TABLE ward.visit_0 PARTITION OF ward.visit FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE ward.visit_1 PARTITION OF ward.visit FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE "Ghi chú; ""x""" ("Nội dung" text NOT NULL);
CREATE TABLE letter (token uuid REFERENCES patient (token)) INHERITS ("Ghi chú; ""x""");
CREATE DOMAIN percent AS numeric(4,1) CHECK (VALUE BETWEEN 50 AND 100);
CREATE TABLE unit (id integer PRIMARY KEY, code text NOT NULL, label text NOT NULL);
CREATE TABLE reading (
    whose integer NOT NULL REFERENCES patient, unit integer NOT NULL REFERENCES unit, until date NOT NULL, oxygen percent,
    systolic integer NOT NULL CHECK (systolic > 117), arm varchar(5) CHECK (arm IN ('left', 'right')), nurse varchar(9));
CREATE TABLE session (secret text);
CREATE TABLE _prisma_migrations (migration_name text NOT NULL, logs text);
"#;

const ROWS: &str = r#"
INSERT INTO patient (mrn, name, email, phone, sex, born, aliases, chart, scan)
    SELECT 'Zebulon' || (100 + n), E'Quỳnh Xyzzy\t\\N\n' || n, 'zebulon' || n || '@clinic.test', '0917355501', 'female',
        date '1980-01-01' + n, ARRAY['Zebulon, "Jr"', NULL], '{"name": "Zebulon", "Zebulon": 1, "tests": [{"code": "K", "note": "Zebulon"}]}', 'Zebulon' FROM generate_series(1, 200) n;
INSERT INTO ward.visit SELECT id, mrn, (born + 1000)::timestamp AT TIME ZONE 'UTC' FROM patient;
INSERT INTO "Ghi chú; ""x""" VALUES ('Zebulon has a cough');
INSERT INTO letter SELECT 'Dear Zebulon', token FROM patient;
INSERT INTO unit VALUES (1, 'mm[Hg]', 'pressure');
INSERT INTO reading SELECT id, 1, '9999-12-31', 99.5, 120, 'left', 'Zebulon' FROM patient;
INSERT INTO session VALUES ('Zebulon');
INSERT INTO _prisma_migrations VALUES ('init', 'Key (name)=(Zebulon) is duplicated');
SELECT lo_from_bytea(0, 'Zebulon')"#;

const RULES: &str = r#"
empty = ["public.session"]
[keep]
"public.unit" = ["id", "code", "label"]
[tables."public.reading"]
whose = "hash"
unit = "keep"
until = { shift = 90, by = "whose", bounded = true }
oxygen = { noise = 2.5, max = 100, by = "whose" }
systolic = { noise = "5%", min = 118, by = "whose" }
arm = "keep"
nurse = { fake = "vi_name" }
[tables."public._prisma_migrations"]
migration_name = "keep"
logs = "null"
[tables.'public.Ghi chú; "x"']
"Nội dung" = { fake = "text" }
[tables."public.letter"]
"Nội dung" = { constant = "Dear patient" }
token = "hash"
[tables."ward.visit"]
patient_id = "hash"
mrn = "hash"
at = { shift = 90, by = "patient_id" }
[tables."public.patient"]
id = "hash"
token = "hash"
mrn = "hash"
name = { fake = "name" }
email = { fake = "email" }
phone = { fake = "phone" }
sex = "keep"
born = { shift = 90, by = "id" }
aliases = "hash"
chart = { json = { name = { fake = "vi_name" }, "tests[*].code" = "keep" } }
scan = "hash"
"#;

/// Checks that foreign keys still match, that the intervals between dates are preserved, and that derived values come
/// from the masked rows.
const FACTS: &str = "SELECT count(*), count(DISTINCT email), bool_and((v.at AT TIME ZONE 'UTC')::date - born = 1000), \
    bool_and(sort_name = lower(name) AND name IN (TABLE names) AND aliases[2] IS NULL AND sex = 'female'), \
    (SELECT count(*) FROM session), (SELECT count(*) FROM pg_largeobject_metadata), nextval('patient_id_seq') > max(id) \
    FROM patient p JOIN ward.visit v ON (v.patient_id, v.mrn) = (p.id, p.mrn) JOIN letter USING (token)";
const EXPECTED: &str = "200|200|t|t|0|0|t";
/// Checks that masked measurements vary within a plausible range, and that codes and placeholders are unchanged.
const READINGS: &str = "SELECT count(*), min(systolic) >= 118 AND max(systolic) <= 126 AND count(DISTINCT systolic) > 4, \
    min(oxygen) > 94 AND count(DISTINCT oxygen) > 4, min(until), min(arm), min(code) FROM reading JOIN unit u ON u.id = unit";
const PLAUSIBLE: &str = "200|t|t|9999-12-31|left|mm[Hg]";
const DIGEST: &str = "SELECT md5(string_agg(p::text, ',' ORDER BY id)) FROM patient p";

struct Clinic<'a> {
    app: Channel<'a>,
    files: tempfile::TempDir,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_planted_value_reaches_a_masked_copy_or_a_log() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    fleet.add_backup_stores(0).await?;
    let clinic = Clinic {
        app: Channel::new(&fleet, "app", &[("1_init.sql", SCHEMA)]).await?,
        files: tempfile::tempdir()?,
    };
    clinic.plant().await.context("planting")?;
    clinic.bad_rules_stop_the_copy().context("bad rules")?;
    clinic.is_copied_and_exported().await.context("a copy and an export")?;
    clinic.a_draft_works().await.context("a draft")?;
    clinic.the_rules_of_releases_give_the_same_values(&fleet).await.context("releases")?;
    nothing_leaked(&fleet).await?;
    clinic.a_copy_expires().await.context("expiry")?;
    drop(clinic);
    fleet.shutdown().await
}

impl Clinic<'_> {
    fn path(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }

    fn file(&self, name: &str, text: &str) -> Result<String> {
        fs::write(self.path(name), text)?;
        Ok(self.path(name))
    }

    fn expect(&self, command: &str, code: i32, texts: &[&str]) -> Result<()> {
        let output = self.app.expect(command, code, texts)?;
        ensure!(!PLANTED.iter().any(|planted| output.contains(planted)), "{output}");
        Ok(())
    }

    async fn plant(&self) -> Result<()> {
        self.expect("backup policy --every off", 0, &[])?;
        self.expect(&format!("schema push app {} --large-objects", self.app.folder()), 0, &[])?;
        self.app.onboard("vn", &["hue"]).await?;
        // Change the tenant's home region, so that copies of the tenant are created in `eu`. The tenant itself does
        // not move.
        self.expect("tenant set hue --allow-region eu --region eu", 0, &[])?;
        // Insert with the application's login. PostgreSQL logs a superuser's statements, which would put the unmasked
        // values in the log.
        sqlx::raw_sql(ROWS).execute(&self.app.pool("hue").await?).await?;
        self.app.sql("hue", "REFRESH MATERIALIZED VIEW names; ANALYZE").await?;
        self.expect("backup create hue", 0, &[])
    }

    fn bad_rules_stop_the_copy(&self) -> Result<()> {
        let bad = RULES
            .replace("phone = { fake = \"phone\" }\n", "")
            .replace("scan =", "scans =")
            .replace(", \"label\"]", "]")
            .replace("sex = \"keep\"", "sex = { constant = \"none\" }");
        let bad = self.file("bad.toml", &bad)?;
        let problems = [
            "public.patient.phone has no rule",
            "public.patient.scan has no rule",
            "public.unit.label has no rule",
            "public.patient.scans: there is no such column",
            "public.patient.sex: the constant is not a value of the type public.sex",
        ];
        self.expect(&format!("mask check hue {bad}"), 10, &problems)?;
        self.expect(&format!("restore hue --as test --mask {bad}"), 8, &problems)?;
        self.expect(&format!("tenant export hue {} --mask {bad}", self.path("bad.dump")), 8, &problems)?;
        ensure!(!fs::exists(self.path("bad.dump"))?);
        self.expect(&format!("restore hue --mask {bad} --confirm hue"), 2, &["--as"])?;
        for (key, why) in [("\n", "is empty"), ("short", "16 to 1024 bytes")] {
            let key = self.file("key", key)?;
            self.expect(&format!("restore hue --as test --mask {bad} --mask-key-file {key}"), 2, &[why])?;
        }
        self.expect("tenant copies", 0, &["no copies"])
    }

    async fn is_copied_and_exported(&self) -> Result<()> {
        let mask =
            format!("--mask {} --mask-key-file {}", self.file("rules.toml", RULES)?, self.file("key", KEY)?);
        let copy = format!("restore hue --as test {mask} --expire-after 7d");
        self.expect(&copy, 0, &["the rows are masked, so they were not compared"])?;
        self.app.expect_sql("test", FACTS, EXPECTED).await?;
        self.app.expect_sql("test", READINGS, PLAUSIBLE).await?;
        let charts =
            "SELECT DISTINCT chart - 'name', label FROM patient, unit WHERE chart ->> 'name' LIKE '% % %'";
        self.app.expect_sql("test", charts, r#"{"tests": [{"code": "K"}]}|pressure"#).await?;
        self.app.expect_versions("hue=1")?;
        let named = self.app.admin.json("schema status app --tenant test", 0)?;
        ensure!(named["tenants"][0]["version"] == 1, "{named}");

        let dump = self.path("masked.dump");
        // A byte-order mark is not a part of the key.
        self.file("key", &format!("\u{feff}{KEY}\r\n"))?;
        let warning = [
            "a whole table",
            "not checked: the constraints on public.patient.mrn",
            "not checked: the constraints on public.patient.name",
        ];
        self.expect(&format!("-q tenant export hue {dump} {mask}"), 0, &warning)?;
        self.expect(&format!("mask check hue {}", self.path("rules.toml")), 0, &warning)?;
        let target = self.app.fleet.postgres(TARGET)?;
        target.ask("postgres", "CREATE DATABASE plain").await?;
        run(target, "pg_restore", "plain", &["--exit-on-error", "--no-owner", "--jobs=2", &dump])?;
        let facts = target.ask("plain", FACTS).await?;
        ensure!(facts == EXPECTED, "{facts}");
        // The copy and the export were masked with the same key, so they must contain the same values.
        self.app.expect_sql("test", DIGEST, &target.ask("plain", DIGEST).await?).await?;
        target.ask("postgres", "DROP DATABASE plain WITH (FORCE)").await.map(drop)
    }

    async fn a_draft_works(&self) -> Result<()> {
        let draft = self.path("draft.toml");
        self.expect(&format!("mask init hue {draft}"), 0, &["8 tables", "REVIEW"])?;
        self.expect(&format!("mask init hue {draft}"), 4, &["exists"])?;
        println!("{}", fs::read_to_string(&draft)?);
        self.expect(&format!("restore hue --as drafted --mask {draft}"), 0, &[])?;
        self.app.expect_sql("drafted", READINGS, PLAUSIBLE).await?;
        let tokens = "SELECT min(token::text) FROM patient";
        ensure!(
            self.app.sql("drafted", tokens).await? != self.app.sql("test", tokens).await?,
            "a copy without --mask-key-file must get a random key"
        );
        self.app.expect_sql("drafted", "SELECT migration_name FROM _prisma_migrations", "init").await
    }

    async fn the_rules_of_releases_give_the_same_values(&self, fleet: &Fleet) -> Result<()> {
        // The archive of release 0.2 has no migration file, so the test writes one.
        fs::create_dir(self.path("notes"))?;
        let schema = "CREATE TABLE note (id bigint PRIMARY KEY, body text);";
        let migration = self.file("notes/001_note.up.sql", schema)?;
        for (name, commit, more_files, rows) in
            [("release-2", "a5b9de59", None, 170), ("release-3", "36594f30", Some("./notes"), 180)]
        {
            let archive = format!("{RELEASES}/{commit}.tar.gz");
            let mut tar = Command::new("tar");
            tar.args(["-xzf", &archive, "./mask.toml", "./mask.key", "./masked.dump"]);
            ensure!(tar.args(more_files).current_dir(&self.files).status()?.success());
            let schema = fs::read_to_string(&migration)?;
            let files = [("001_note.up.sql", schema.as_str()), ("001_note.down.sql", "DROP TABLE note;")];
            let notes = Channel::new(fleet, name, &files).await?;
            notes.onboard("vn", &[name]).await?;
            let insert = "INSERT INTO note SELECT n, 'ghi chú ' || n FROM generate_series(1, 170) n";
            notes.sql(name, insert).await?;
            let [rules, key, old] = ["mask.toml", "mask.key", "masked.dump"].map(|file| self.path(file));
            let new = self.path(&format!("{name}.dump"));
            self.expect(&format!("tenant export {name} {new} --mask {rules} --mask-key-file {key}"), 0, &[])?;
            let (old, new) = (rows_in_dump(&old)?, rows_in_dump(&new)?);
            ensure!(old.len() == rows && old == new, "{name}: {old:?} {new:?}");
        }
        Ok(())
    }

    async fn a_copy_expires(&self) -> Result<()> {
        self.expect("tenant copies", 0, &["drafted hue yes never test hue yes 2"])?;
        self.expect("tenant expire hue --after 1s --confirm hue", 4, &["only a copy can expire"])?;
        self.expect("tenant hold test", 0, &[])?;
        self.expect("tenant expire test --after 1s --confirm test", 0, &["legal hold"])?;
        self.expect("tenant expire drafted --after 1s --confirm drafted", 0, &[])?;
        let only_held = |listed: &serde_json::Value| listed["copies"][0]["slug"] == "test";
        self.app.eventually("tenant copies", only_held).await?;
        self.expect("tenant expire test --never", 0, &["never"])
    }
}

/// Searches every file of the fleet for the unmasked values. Only the source server's tables and WAL may contain them.
/// The search includes the target server's tables, WAL and temporary files, as well as the registry's data, the backup
/// store and all logs.
async fn nothing_leaked(fleet: &Fleet) -> Result<()> {
    let (source, target) = (fleet.postgres(GROUP)?, fleet.postgres(TARGET)?);
    target.ask("postgres", "CHECKPOINT").await?;
    let patterns = PLANTED.into_iter().chain([KEY]).flat_map(|text| ["-e", text]);
    let mut grep = std::process::Command::new("grep");
    grep.env("LC_ALL", "C").args(["-rlsF", "--devices=skip"]).args(patterns);
    let found = grep.arg(fleet.dir()).args([source.data_dir(), target.data_dir()]).output()?.stdout;
    let found = String::from_utf8(found)?;
    let is_in =
        |path: &str, folder: &str| std::path::Path::new(path).starts_with(source.data_dir().join(folder));
    ensure!(
        found.lines().any(|path| is_in(path, "pg_wal")),
        "the search must find the planted values in the source's WAL"
    );
    let leaks: Vec<&str> =
        found.lines().filter(|path| !is_in(path, "pg_wal") && !is_in(path, "base")).collect();
    ensure!(leaks.is_empty(), "{leaks:?}");
    ensure!(!leak_scan::files(&target.data_dir().join("log"))?.is_empty(), "the target has no log to search");
    Ok(())
}

/// Returns the rows that a dump contains for the tables in the schema `public`.
fn rows_in_dump(dump: &str) -> Result<Vec<String>> {
    let mut pg_restore = Command::new("pg_restore");
    pg_restore.args(["--file=-", "--data-only", "--schema=public", dump]);
    let sql = String::from_utf8(pg_restore.output()?.stdout)?;
    let rows = sql.lines().filter(|line| line.contains('\t'));
    Ok(rows.map(str::to_owned).collect())
}
