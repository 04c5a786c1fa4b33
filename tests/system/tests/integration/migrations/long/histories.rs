//! Tests that `tenant import` finds out which migrations a database already has, from the history table of each
//! migration tool. Also tests channels whose migrations are repaired or squashed.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;
use reeve_schema::{Layout, Setup, history};

use crate::migrations::fixture::Channel;

const FIRST: &str = "CREATE TABLE ran (name text); INSERT INTO ran VALUES ('a');";
const RAN: &str = "SELECT string_agg(name, ' ' ORDER BY name) FROM ran";

fn runs(name: &str) -> String {
    format!("INSERT INTO ran VALUES ('{name}');")
}

fn import(slug: &str, channel: &str, from: &str) -> String {
    format!("tenant import {slug} --region vn --channel {channel} --from {from}")
}

/// Writes files, and pushes the folder with these flags and `--no-trial`.
fn push(app: &Channel<'_>, files: &[(&str, &str)], flags: &str, code: i32, texts: &[&str]) -> Result<String> {
    app.push_with(files, &format!("--no-trial {flags}"), code, texts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_migration_runs_exactly_once_after_an_import_a_squash_or_a_repair() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    for tool in &TOOLS {
        by_its_history(&fleet, tool).await.context(tool.layout)?;
    }
    merged_late(&fleet).await.context("a late merge")?;
    repaired_and_squashed(&fleet).await.context("Flyway")?;
    dump_grows(&fleet).await.context("a dump")?;
    late_below_baseline(&fleet).await.context("a late merge below a baseline")?;
    repeatables_return(&fleet).await.context("repeatable files")?;
    fleet.shutdown().await
}

/// The test data for one migration tool. `paths` holds the file names of three migrations, called `a`, `b` and `c`.
/// `rows` is the end of an INSERT into the tool's history table, which marks `a` and `c` as applied.
struct Tool {
    layout: Layout,
    paths: [&'static str; 3],
    rows: &'static str,
    /// An extra history row for a migration that failed. Empty if the tool does not record failures.
    failed: &'static str,
}

const NUMBERED: [&str; 3] = ["1_a.sql", "2_b.sql", "3_c.sql"];
const TOOLS: [Tool; 9] = [
    Tool {
        layout: Layout::Prisma,
        paths: ["a/migration.sql", "b/migration.sql", "c/migration.sql"],
        rows: "(id, checksum, migration_name, finished_at, rolled_back_at) VALUES ('1', '', 'a', now(), NULL), \
               ('2', '', 'b', NULL, now()), ('3', '', 'c', NULL, now()), ('4', '', 'c', now(), NULL)",
        failed: "('5', '', 'b', NULL, NULL)",
    },
    Tool {
        layout: Layout::Flyway,
        paths: ["V1__a.sql", "V2__b.sql", "V3__c.sql"],
        rows: "VALUES (0, '0', '', 'SCHEMA', '', 0, '', now(), 0, true), (1, '1', '', 'BASELINE', '', 0, '', now(), 0, true), \
               (2, '2', '', 'SQL', '', 0, '', now(), 0, true), (3, '2', '', 'UNDO_SQL', '', 0, '', now(), 0, true), \
               (4, '3', '', 'SQL', '', 0, '', now(), 0, true), (5, '4', '', 'SQL', '', 0, '', now(), 0, true), \
               (6, '4', '', 'DELETE', '', 0, '', now(), 0, true), (7, NULL, 'view', 'SQL', '', 0, '', now(), 0, true)",
        failed: "(8, '2', '', 'SQL', '', 0, '', now(), 0, false)",
    },
    Tool {
        layout: Layout::Sqlx,
        paths: NUMBERED,
        rows: "VALUES (1, '', now(), true, '', 0), (3, '', now(), true, '', 0)",
        failed: "(2, '', now(), false, '', 0)",
    },
    // golang-migrate stores only the latest version, so its history cannot skip `b`. Mark `a` and `b` as applied
    // instead.
    Tool {
        layout: Layout::GolangMigrate,
        paths: ["1_a.up.sql", "2_b.up.sql", "3_c.up.sql"],
        rows: "VALUES (2, false)",
        failed: "(3, true)",
    },
    Tool { layout: Layout::Dbmate, paths: NUMBERED, rows: "VALUES ('1'), ('3')", failed: "" },
    Tool {
        layout: Layout::Goose,
        paths: NUMBERED,
        rows: "(version_id, is_applied) VALUES (0, true), (1, true), (2, true), (2, false), (3, true)",
        failed: "",
    },
    Tool {
        layout: Layout::Drizzle,
        paths: NUMBERED,
        rows: "(hash, created_at) VALUES ('', 10), ('', 30)",
        failed: "",
    },
    Tool {
        layout: Layout::Diesel,
        paths: ["2026-01-01_a/up.sql", "2026-01-02_b/up.sql", "2026-01-03_c/up.sql"],
        rows: "VALUES ('20260101'), ('20260103')",
        failed: "",
    },
    Tool { layout: Layout::Supabase, paths: NUMBERED, rows: "VALUES ('1'), ('3')", failed: "" },
];

async fn by_its_history(fleet: &Fleet, tool: &Tool) -> Result<()> {
    let (layout, name) = (tool.layout, tool.layout.name());
    let app = Channel::unpushed(fleet, name).await?;
    for (path, sql) in tool.paths.into_iter().zip([FIRST.to_owned(), runs("b"), runs("c")]) {
        let text = match layout {
            Layout::Dbmate => format!("-- migrate:up\n{sql}\n-- migrate:down\n"),
            Layout::Goose => format!("-- +goose Up\n{sql}\n"),
            _ => sql,
        };
        app.write(&[(path, &text)])?;
    }
    let (mut flags, mut setup) = (format!("--layout {layout}"), Setup::from(layout));
    let mut schemas = String::new();
    if layout == Layout::Drizzle {
        let journal = r#"{"entries": [{"tag": "1_a", "when": 10}, {"tag": "2_b", "when": 20}, {"tag": "3_c", "when": 30}]}"#;
        app.write(&[("meta/_journal.json", journal)])?;
    } else if layout == Layout::Flyway {
        flags += " --search-path stock,public --history-table stock.versions";
        setup = Setup::new(layout, Vec::new(), "stock.versions");
        schemas += "CREATE TABLE stock.item (id int);";
    }
    push(&app, &[], &flags, 0, &[])?;

    let create = history::create_table(&setup).context("a history table")?;
    let create = create.split("; INSERT").next().unwrap_or_default();
    let (table, rows) = (setup.history_table().unwrap(), tool.rows);
    let other = if layout == Layout::GolangMigrate { "b" } else { "c" };
    let dump = |more_data: &str, more_history: &str| {
        format!(
            "CREATE TABLE public.ran (name text NOT NULL);\n{create};\n{schemas}\n\
             INSERT INTO public.ran VALUES ('a'), ('{other}'){more_data};\nINSERT INTO {table} {rows}{more_history};\n"
        )
    };
    let file = tempfile::NamedTempFile::new()?;
    let command = import(name, name, &file.path().display().to_string());
    if !tool.failed.is_empty() {
        // Besides the failed migration, the dump has a data row that cannot be loaded. The error must be about the
        // migration, which proves that the history is checked before the data is loaded.
        fs::write(file.path(), dump(", (NULL)", &format!(", {}", tool.failed)))?;
        app.expect(&command, 8, &["failed, and may be half-applied"])?;
    }
    if layout == Layout::Flyway {
        let other = ", (8, '2', 'hotfix', 'SQL', 'V2__hotfix.sql', 0, '', now(), 0, true)";
        fs::write(file.path(), dump("", other))?;
        app.expect(&command, 8, &["is named V2__hotfix.sql, but the channel's is V2__b"])?;
    }
    fs::write(file.path(), dump("", ""))?;
    app.expect(&command, 0, &[])?;
    app.expect(&format!("tenant migrate {name}"), 0, &[])?;
    app.expect_sql(name, RAN, "a b c").await?;
    app.expect_versions(&format!("{name}=3"))
}

/// In the channel `late`, migration `b` was pushed after `c`. The channel `sorted` has the same migrations in name
/// order.
async fn merged_late(fleet: &Fleet) -> Result<()> {
    let (b, c) = (runs("b"), format!("CREATE TABLE c (); {}", runs("c")));
    let files =
        [("a/migration.sql", FIRST), ("c/migration.sql", c.as_str()), ("b/migration.sql", b.as_str())];
    let late = Channel::new(fleet, "late", &files[..2]).await?;
    late.onboard("vn", &["early"]).await?;
    late.push(&files[2..])?;
    let sorted = Channel::new(fleet, "sorted", &files).await?;
    sorted.onboard("vn", &["source"]).await?;

    let dump = tempfile::NamedTempFile::new()?;
    let path = dump.path().display().to_string();
    let (source, primary) = (sorted.admin.json("tenant get source", 0)?, fleet.primary("vn-1").await?);
    let url = format!(
        "postgresql://ctl_agent@/{}?host={}&port={}",
        source["id"].as_str().context("no id")?,
        primary.postgres().socket_dir().display(),
        primary.postgres().port()
    );
    let mut pg_dump = Command::new("pg_dump");
    pg_dump.args(["-Fc", "--exclude-schema=_reeve", "-f", &path, &url]);
    ensure!(pg_dump.status()?.success());
    // Import the tenant into the channel `late` twice: from the dump, and from the live database. Only the live
    // database has Reeve's own migration table. Its version numbers come from the channel `sorted`, and do not match
    // the numbers in `late`.
    for (slug, from) in [("from-file", path.as_str()), ("from-url", url.as_str())] {
        late.expect(&import(slug, "late", from), 0, &[])?;
        late.expect(&format!("tenant migrate {slug}"), 0, &[])?;
        late.expect_sql(slug, RAN, "a b c").await?;
    }
    late.expect_versions("early=2 from-file=3 from-url=3")?;

    late.expect("tenant set-channel early prisma", 2, &["differs from the c"])?;
    late.expect("tenant set-channel early sorted --dry-run", 0, &["also has"])?;
    late.expect("tenant set-channel early sorted", 0, &["lacks migrations of sorted"])?;
    sorted.expect("schema status sorted", 0, &["lacks b, has c"])?;
    let plan = sorted.expect("tenant migrate early --dry-run", 0, &["b/migration.sql"])?;
    ensure!(!plan.contains("c/migration.sql"), "{plan}");
    sorted.expect("schema drift sorted", 0, &["0 drifted"])?;
    sorted.expect("rollout start sorted --wait", 0, &[])?;
    sorted.expect_sql("early", RAN, "a b c").await?;
    sorted.expect_versions("early=3 source=3")
}

async fn repaired_and_squashed(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "app", &[("V1__patient.sql", "CREATE TABLE patient (code text);")]).await?;
    app.onboard("vn", &["one", "two"]).await?;
    app.sql("one", "INSERT INTO patient VALUES ('5')").await?;
    app.sql("two", "INSERT INTO patient VALUES ('A-7')").await?;
    let to_int = |using: &str| format!("ALTER TABLE patient ALTER code TYPE int USING {using}::int * 100;");
    push(&app, &[("V2__code.sql", &to_int("code"))], "", 0, &[])?;
    app.expect("rollout start app --canary one --wait", 9, &["DIR --repair"])?;
    let corrected = to_int("regexp_replace(code, '[^0-9]', '', 'g')");
    push(&app, &[("V2__code.sql", &corrected)], "--replace", 2, &["push with --repair"])?;
    push(&app, &[], "--repair", 0, &["repaired", "V2__code"])?;
    app.expect("audit tail -o json", 0, &["repair V2__code to checksum"])?;
    app.expect("rollout resume app", 0, &[])?;
    app.expect_sql("two", "SELECT code FROM patient", "700").await?;

    // `B3__all.sql` is a Flyway baseline that replaces V1 to V3 for new tenants. It is pushed together with V3.
    let files = [
        ("V3__name.sql", "ALTER TABLE patient ADD name text;"),
        ("B3__all.sql", "CREATE TABLE patient (code int, name text);"),
        ("V4__phone.sql", "ALTER TABLE patient ADD phone text;"),
    ];
    push(&app, &files, "--new-tenants at-once", 0, &["B3__all, for 3 versions"])?;
    app.onboard("vn", &["new"]).await?;
    app.expect("rollout start app --wait", 0, &[])?;
    app.expect_versions("new=4 one=4 two=4")?;
    let types = "SELECT string_agg(type, ' ' ORDER BY installed_rank) FROM flyway_schema_history";
    app.expect_sql("new", types, "SQL_BASELINE SQL").await?;
    app.expect_sql("one", "SELECT code FROM patient WHERE name IS NULL AND phone IS NULL", "500").await?;
    let checksum = "SELECT checksum FROM flyway_schema_history WHERE version = '2'";
    app.expect_sql("one", checksum, &app.sql("two", checksum).await?).await?;
    app.expect("schema drift app", 0, &["0 drifted"])?;

    for squashed in ["V1__patient.sql", "V2__code.sql", "V3__name.sql"] {
        fs::remove_file(format!("{}/{squashed}", app.folder()))?;
    }
    push(&app, &[], "", 0, &["is up to date"])?;
    let late = [("V3.5__late.sql", "CREATE TABLE late ();")];
    push(&app, &late, "", 2, &["--allow-out-of-order"])?;
    push(&app, &[], "--allow-out-of-order", 0, &[])?;
    push(&app, &[], "", 0, &["is up to date"])?;
    app.expect("schema show app", 0, &["B3__all, for 3 versions", "repaired"]).map(drop)
}

async fn late_below_baseline(fleet: &Fleet) -> Result<()> {
    let c = runs("c");
    let app = Channel::new(fleet, "below", &[("V1__a.sql", FIRST), ("V3__c.sql", &c)]).await?;
    push(&app, &[("B3__all.sql", &format!("{FIRST} {c}"))], "", 0, &[])?;
    push(&app, &[("V2__b.sql", &runs("b"))], "--allow-out-of-order", 0, &[])?;
    push(&app, &[], "", 0, &["is up to date"])?;
    app.expect("schema show below", 0, &["B3__all, for 2 versions"])?;
    app.onboard("vn", &["fresh"]).await?;
    app.expect_sql("fresh", RAN, "a b c").await
}

async fn repeatables_return(fleet: &Fleet) -> Result<()> {
    let files = [
        ("V1__a.sql", "CREATE TABLE patient (id int);"),
        ("V2__phone.sql", "ALTER TABLE patient ADD phone text;"),
        ("U2__phone.sql", "ALTER TABLE patient DROP phone CASCADE;"),
        ("R__phones.sql", "CREATE OR REPLACE VIEW phones AS SELECT phone FROM patient;"),
    ];
    let app = Channel::new(fleet, "views", &files).await?;
    app.onboard("vn", &["back"]).await?;
    app.expect("tenant migrate back --to V1 --yes", 0, &["Repeatable files are not reverted"])?;
    app.expect("tenant migrate back", 0, &[])?;
    app.expect_sql("back", "SELECT count(*) FROM phones", "0").await?;
    fs::remove_file(format!("{}/R__phones.sql", app.folder()))?;
    push(&app, &[], "", 0, &["warning: this push removes R__phones"]).map(drop)
}

async fn dump_grows(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "dump", &[("structure.sql", FIRST)]).await?;
    app.onboard("vn", &["old"]).await?;
    push(&app, &[("002_b.sql", &runs("b"))], "", 0, &[])?;
    app.expect("tenant migrate old", 0, &[])?;

    // The channel began with a schema dump. Switch it to the layout of sqlx, and later squash its first two migrations.
    let path = |name: &str| format!("{}/{name}", app.folder());
    fs::rename(path("structure.sql"), path("001_a.sql"))?;
    push(&app, &[("003_c.sql", &runs("c"))], "--layout sqlx", 0, &[])?;
    fs::remove_file(path("002_b.sql"))?;
    let all = format!("{FIRST} {}", runs("b"));
    push(&app, &[("001_a.sql", &all)], "--squash", 0, &["001_a, for 2 versions"])?;
    push(&app, &[("004_d.sql", &runs("d"))], "", 0, &[])?;
    app.expect("tenant migrate old", 0, &[])?;
    app.onboard("vn", &["young"]).await?;
    let recorded = "SELECT string_agg(version::text, ' ' ORDER BY version) FROM _sqlx_migrations";
    for (slug, expected) in [("old", "1 2 3 4"), ("young", "1 3 4")] {
        app.expect_sql(slug, RAN, "a b c d").await?;
        app.expect_sql(slug, recorded, expected).await?;
    }
    Ok(())
}
