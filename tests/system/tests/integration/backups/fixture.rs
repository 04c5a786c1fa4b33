//! Creates tenants with many kinds of data, and provides helpers that back up the tenants and compare their data.

use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{self, Operation, restore_source};
use reeve_local::{Builder, Fleet, Postgres, tenants, until};
use reeve_support::s3::{ACCESS_KEY, SECRET_KEY};
use tempfile::TempDir;

use crate::migrations::fixture::Channel;
pub use crate::migrations::fixture::TIMEOUT;

pub const GROUP: &str = "vn-1";
/// A patient's name. It must never appear in a message or in an object in a backup store.
pub const NAME: &str = "Nguyễn Thị Lan";

const SCHEMA: &str = r#"
CREATE EXTENSION pg_trgm;
CREATE TYPE sex AS ENUM ('female', 'male');
CREATE TABLE patient (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL, sex sex, scan bytea,
    sort_name text GENERATED ALWAYS AS (lower(name)) STORED, changed timestamptz);
CREATE INDEX ON patient USING gin (name gin_trgm_ops);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.changed = clock_timestamp(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE INSERT ON patient FOR EACH ROW EXECUTE FUNCTION touch();
CREATE MATERIALIZED VIEW census AS SELECT count(*) FROM patient;
CREATE SCHEMA ward;
CREATE TABLE ward.visit (patient bigint REFERENCES patient ON DELETE CASCADE, day date) PARTITION BY RANGE (day);
CREATE TABLE ward.visit_rest PARTITION OF ward.visit DEFAULT;
CREATE TABLE "Ghi chú; ""x""" (id serial PRIMARY KEY, is_sealed boolean NOT NULL);
ALTER TABLE "Ghi chú; ""x""" ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY readable ON "Ghi chú; ""x""" USING (NOT is_sealed) WITH CHECK (true);
"#;

/// Counts the patients, and computes a digest of the rows of all three tables.
const DIGEST: &str = r#"SELECT count(*) || ' ' || md5(concat(string_agg(p::text, ',' ORDER BY id),
    (SELECT string_agg(v::text, ',' ORDER BY patient) FROM ward.visit v),
    (SELECT string_agg(n::text, ',' ORDER BY id) FROM "Ghi chú; ""x""" n))) FROM patient p"#;

pub fn small_fleet() -> Builder {
    Fleet::builder().nodes(1).direct()
}

pub struct Hospitals<'a> {
    channel: Channel<'a>,
    files: TempDir,
}

impl<'a> Deref for Hospitals<'a> {
    type Target = Channel<'a>;

    fn deref(&self) -> &Channel<'a> {
        &self.channel
    }
}

impl<'a> Hospitals<'a> {
    /// Onboards tenants of the channel `app`, with 100 patients each.
    pub async fn new(fleet: &'a Fleet, slugs: &[&str]) -> Result<Hospitals<'a>> {
        let app = Hospitals {
            channel: Channel::new(fleet, "app", &[("1_init.sql", SCHEMA)]).await?,
            files: tempfile::tempdir()?,
        };
        // With scheduled backups on, a new backup would follow each restore and change what `latest` means.
        app.expect("backup policy --every off", 0, &[])?;
        app.onboard("vn", slugs).await?;
        for slug in slugs {
            app.admit(slug, 100).await?;
        }
        Ok(app)
    }

    /// Returns a path for a temporary file.
    pub fn file(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }

    /// Adds patients through a service's connection pool.
    /// Retries, because the pool needs a moment to reconnect after a restore or a failover.
    pub async fn admit(&self, slug: &str, count: i32) -> Result<()> {
        let insert = r#"WITH new AS (INSERT INTO patient (name, sex) SELECT $1, 'female' FROM generate_series(1, $2) RETURNING id),
            note AS (INSERT INTO "Ghi chú; ""x""" (is_sealed) VALUES (true), (false))
            INSERT INTO ward.visit SELECT id, current_date FROM new"#;
        until(&format!("a write to {slug}"), TIMEOUT, async || {
            let pool = self.pool(slug).await?;
            sqlx::query(insert).bind(format!("{NAME}\t\\N\n{slug}")).bind(count).execute(&pool).await?;
            Ok(Some(()))
        })
        .await
    }

    /// Adds about `megabytes` of incompressible data.
    pub async fn add_scans(&self, slug: &str, megabytes: u32) -> Result<()> {
        let scan =
            "SELECT string_agg(sha256((n * 32768 + i)::text::bytea), '') FROM generate_series(1, 32768) i";
        let insert = format!(
            "INSERT INTO patient (name, scan) SELECT 'scan', ({scan}) FROM generate_series(1, {megabytes}) n"
        );
        self.sql(slug, &insert).await.map(drop)
    }

    pub async fn digest(&self, slug: &str) -> Result<String> {
        self.sql(slug, DIGEST).await
    }

    pub async fn expect_digest(&self, slug: &str, expected: &str) -> Result<()> {
        self.expect_sql(slug, DIGEST, expected).await
    }

    /// Checks how many databases are still being loaded, and how many old databases have been kept after a restore.
    /// Also checks that the temporary roles for loading a dump have all been dropped.
    pub async fn expect_side_databases(&self, loading: usize, replaced: usize) -> Result<()> {
        let count = "SELECT count(*) FILTER (WHERE datname ~ '_new_'), count(*) FILTER (WHERE datname ~ '_old_'), \
            (SELECT count(*) FROM pg_roles WHERE rolname ~ '_new_') FROM pg_database";
        let found = self.as_superuser("postgres", count).await?;
        ensure!(found == format!("{loading}|{replaced}|0"), "side databases: {found}");
        Ok(())
    }

    pub async fn as_superuser(&self, database: &str, sql: &str) -> Result<String> {
        self.fleet.primary(GROUP).await?.postgres().ask(database, sql).await
    }

    /// Restores a dump with plain `pg_restore`, and returns the result's digest.
    pub async fn digest_of_dump(&self, file: &str) -> Result<String> {
        self.as_superuser("postgres", "CREATE DATABASE plain").await?;
        let args = ["--exit-on-error", "--no-owner", "--no-privileges", file];
        run(self.fleet.primary(GROUP).await?.postgres(), "pg_restore", "plain", &args)?;
        let digest = self.as_superuser("plain", DIGEST).await?;
        self.as_superuser("postgres", "DROP DATABASE plain WITH (FORCE)").await?;
        Ok(digest)
    }

    pub async fn list(&self, slug: &str) -> Result<v1::ListBackupsResponse> {
        let request = v1::ListBackupsRequest { tenant: slug.to_owned(), ..Default::default() };
        Ok(self.fleet.api().backups().list_backups(request).await?.into_inner())
    }

    pub async fn back_up(&self, slug: &str) -> Result<v1::Backup> {
        self.done(self.start_backup(slug).await?).await?;
        self.list(slug).await?.backups.into_iter().next().context("no backup")
    }

    pub async fn start_backup(&self, slug: &str) -> Result<Operation> {
        let request = v1::CreateBackupRequest {
            request_id: reeve_client::request_id(),
            tenant: slug.to_owned(),
            ..Default::default()
        };
        let response = self.fleet.api().backups().create_backup(request).await?;
        response.into_inner().operation.context("no operation")
    }

    pub async fn start_restore(&self, slug: &str, backup: &str) -> Result<Operation> {
        let request = v1::RestoreTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: slug.to_owned(),
            source: Some(v1::RestoreSource {
                source: Some(restore_source::Source::Backup(backup.to_owned())),
            }),
            confirm: slug.to_owned(),
            ..Default::default()
        };
        let response = self.fleet.api().backups().restore_tenant(request).await?;
        response.into_inner().operation.context("no operation")
    }

    pub async fn done(&self, operation: Operation) -> Result<Operation> {
        let ended = tenants::ended(self.fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "{ended:?}");
        Ok(ended)
    }

    /// Waits until the operation ends. Checks that it was undone with this `reason`, and that its detail contains
    /// `text`.
    pub async fn undone(&self, operation: Operation, reason: &str, text: &str) -> Result<()> {
        let ended = tenants::ended(self.fleet.api(), &operation.id, TIMEOUT).await?;
        println!("{}: {}", ended.reason, ended.detail);
        let is_expected =
            ended.state() == State::Undone && ended.reason == reason && ended.detail.contains(text);
        ensure!(is_expected, "expected {reason} and {text:?}: {ended:?}");
        Ok(())
    }

    /// The files of a backup in the fleet's folder store: its parts, then its manifest.
    pub fn objects(&self, backup: &v1::Backup) -> Result<Vec<PathBuf>> {
        files_below(&self.fleet.backup_dir("vn").join(format!("tenants/{}/{}", backup.owner_id, backup.id)))
    }
}

/// Runs `pg_dump` or `pg_restore` as a superuser.
pub fn run(postgres: &Postgres, program: &str, database: &str, args: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(["-U", "ctl_agent", "-d", database, "-h"]).arg(postgres.socket_dir());
    let output = command.args(["-p", &postgres.port().to_string()]).args(args).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {errors}");
    Ok(())
}

/// Lists the files in `dir` and its subfolders, sorted by path.
pub fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        match entry?.path() {
            path if path.is_dir() => files.extend(files_below(&path)?),
            path => files.push(path),
        }
    }
    files.sort();
    Ok(files)
}

/// Pauses the fleet's agents at a chosen point in a step.
pub struct Failpoints(TempDir);

impl Failpoints {
    pub fn new() -> Result<Failpoints> {
        Ok(Failpoints(tempfile::tempdir()?))
    }

    pub fn enable(&self, builder: Builder) -> Builder {
        builder.agent_env("REEVE_HOLD", &self.0.path().to_string_lossy())
    }

    pub fn set(&self, moment: &str) -> Result<()> {
        Ok(fs::write(self.0.path().join("at"), moment)?)
    }

    pub async fn reached(&self) -> Result<()> {
        let here = self.0.path().join("here");
        until("the failpoint", TIMEOUT, async || Ok(here.exists().then_some(()))).await
    }

    pub fn release(&self) -> Result<()> {
        fs::remove_file(self.0.path().join("at"))?;
        Ok(fs::remove_file(self.0.path().join("here"))?)
    }
}

/// Writes to the tenant `hue`. Returns a time after the write, and the tenant's digest at that time.
pub async fn moment(app: &Hospitals<'_>) -> Result<(String, String)> {
    app.admit("hue", 3).await?;
    Ok((app.now().await?, app.digest("hue").await?))
}

/// Commits a transaction, switches to a new WAL segment, and returns the name of the finished segment.
pub async fn switch_wal(app: &Hospitals<'_>) -> Result<String> {
    app.as_superuser("postgres", "SELECT pg_sleep(0.01), pg_current_xact_id()").await?;
    app.as_superuser("postgres", "SELECT pg_walfile_name(pg_switch_wal() - 1)").await
}

/// Writes the test server's keys to files, and returns the flags that give them to `reeve`.
pub fn s3_flags(app: &Hospitals<'_>, endpoint: &str) -> Result<String> {
    let (access, secret) = (app.file("access.key"), app.file("secret.key"));
    fs::write(&access, format!("{ACCESS_KEY}\n"))?;
    fs::write(&secret, format!("{SECRET_KEY}\n"))?;
    Ok(format!("--endpoint {endpoint} --access-key-file {access} --secret-key-file {secret}"))
}
