//! Backs up, restores, checks and masks a tenant with 2,000 tables, the size of an ERP or a hospital system.

use std::fs;

use anyhow::{Result, ensure};

use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::Channel;

const TABLES: usize = 2_000;
/// Takes 130,000 locks. That is five times as many as the migration needs to create the tables.
const TAKE_LOCKS: &str = "SELECT count(pg_advisory_xact_lock(n)) FROM generate_series(1, 130000) n";
/// Returns two totals over all tables: rows that join to their parent row, and rows that contain the name Zebulon.
const COUNTS: &str = "SELECT sum(split_part(counts, ' ', 1)::int), sum(split_part(counts, ' ', 2)::int) \
    FROM generate_series(1, 2000) n, LATERAL (SELECT (xpath('//c/text()', query_to_xml(format( \
        'SELECT count(*) || '' '' || count(*) FILTER (WHERE t::text LIKE ''%%Zebulon%%'') AS c \
         FROM t%s t JOIN t1 p ON p.id = t.parent_id', n), false, false, '')))[1]::text) AS one (counts)";

fn schema() -> String {
    let texts: String = (1..=10).map(|n| format!(", remark_of_department_{n} text")).collect();
    let table = |n| {
        format!(
            "CREATE TABLE t{n} (id serial PRIMARY KEY, parent_id integer REFERENCES t1, full_name text, email text, \
                 amount numeric, created_at timestamptz{texts});
             CREATE INDEX ON t{n} (parent_id);
             INSERT INTO t{n} (parent_id, full_name, amount, created_at, remark_of_department_1)
                 SELECT 1, 'Zebulon ' || g, g, now(), 'Zebulon' FROM generate_series(1, 3) g;\n"
        )
    };
    (1..=TABLES).map(table).collect()
}

/// Like [`Channel::expect`], but leaves the command's default timeout in place.
fn expect(app: &Channel<'_>, command: &str, code: i32, text: &str) -> Result<()> {
    let (got, output) = app.admin.code_and_output(command)?;
    println!("$ reeve {command}\n{output}");
    ensure!(
        got == Some(code) && output.contains(text),
        "{command} exited with {got:?}; expected {code} and {text:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_thousand_tables_are_restored_checked_and_masked() -> Result<()> {
    // Use three nodes, so that the test also covers replication of the masking rules.
    let fleet = small_fleet().nodes(3).start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", &schema())]).await?;
    expect(&app, "backup policy --every off", 0, "")?;
    expect(&app, "tenant create erp --region vn --channel app", 0, "")?;
    app.expect_sql("erp", TAKE_LOCKS, "130000").await?;

    expect(&app, "backup create erp", 0, "rows in 2001 tables")?;
    app.sql("erp", "DELETE FROM t2000").await?;
    let restore = "restore erp --backup latest --confirm erp";
    expect(&app, restore, 0, "2001 row hashes match the backup")?;
    app.expect_sql("erp", COUNTS, "6000|6000").await?;
    expect(&app, "isolation scan erp", 0, "no blocking finding")?;

    let files = tempfile::tempdir()?;
    let rules = files.path().join("mask.toml").display().to_string();
    expect(&app, &format!("mask init erp {rules}"), 0, "rules for 2000 tables")?;
    ensure!(fs::metadata(&rules)?.len() > 1 << 20);
    let copy = format!("restore erp --as test --mask {rules}");
    expect(&app, &copy, 0, "the rows are masked")?;
    app.expect_sql("test", COUNTS, "6000|0").await?;

    app.sql("erp", "ALTER TABLE t1999 ADD extra text").await?;
    let check = format!("mask check erp {rules}");
    expect(&app, &check, 10, "public.t1999.extra has no rule")?;
    expect(&app, "schema drift app", 10, "unexpected column public.t1999.extra")?;
    drop(app);
    fleet.shutdown().await
}
