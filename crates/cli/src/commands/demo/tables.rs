//! Lists the tables that the user's schema (`--schema`) created in each hospital's database. Each query uses the
//! hospital's own login.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;

use super::report::say;
use super::{Demo, patients};

/// `information_schema.tables` shows only the tables on which the current role has a privilege.
const TABLES: &str =
    "SELECT CASE table_schema WHEN 'public' THEN '' ELSE table_schema || '.' END || table_name
    FROM information_schema.tables
    WHERE table_type = 'BASE TABLE' AND table_schema NOT IN ('pg_catalog', 'information_schema', '_reeve')
    ORDER BY 1";
const NAMES_PER_LINE: usize = 4;

impl Demo {
    pub(super) async fn tables(&mut self) -> Result<()> {
        self.show.stage("The tables of each hospital, as its own login sees them");
        let lists = try_join_all(self.hospitals.iter().map(async |hospital| {
            let pool = patients::pool(&self.service, hospital).await?;
            let tables: Vec<String> = sqlx::query_scalar(TABLES).fetch_all(&pool).await?;
            anyhow::Ok(tables)
        }))
        .await?;
        let first = lists.first().context("no hospital")?;
        for names in first.chunks(NAMES_PER_LINE) {
            say(names.join(", "));
        }
        for (hospital, tables) in self.hospitals.iter().zip(&lists) {
            ensure!(
                tables == first,
                "{} has different tables from the first hospital: {}",
                hospital.slug,
                tables.join(", ")
            );
        }
        let count = format!("{} in each of {} hospitals", first.len(), lists.len());
        self.show.row("tables", count);
        Ok(())
    }
}
