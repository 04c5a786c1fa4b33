//! Renames a column while an application writes to every tenant. The rename takes three migrations: expand (add the
//! new column), backfill (copy the values), and contract (drop the old column).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};
use tokio::task::JoinSet;

use super::fixture::{self, Channel, PATIENT, TIMEOUT};

const TENANTS: [&str; 4] = ["load-1", "load-2", "load-3", "load-4"];
const OLD_ROWS: usize = 5_000;
const EXPAND: &str = "ALTER TABLE patient ADD full_name text, ALTER name DROP NOT NULL;";
const BACKFILL: &str = "
    DO $$ BEGIN
        LOOP
            UPDATE patient SET full_name = name WHERE id IN (SELECT id FROM patient WHERE full_name IS NULL LIMIT 1000);
            EXIT WHEN NOT FOUND;
            COMMIT;
        END LOOP;
    END $$;
    CREATE INDEX CONCURRENTLY patient_full_name ON patient (full_name);
    ALTER TABLE patient ADD CONSTRAINT has_full_name CHECK (full_name IS NOT NULL) NOT VALID;
    ALTER TABLE patient VALIDATE CONSTRAINT has_full_name;";
const CONTRACT: &str =
    "-- reeve:accept-data-loss\nALTER TABLE patient ALTER full_name SET NOT NULL, DROP name;";
/// For each release of the application, the statements that it runs in one transaction.
const RELEASES: [[&str; 2]; 3] = [
    ["INSERT INTO patient (name) VALUES ('new')", "UPDATE patient SET name = name WHERE id = 1"],
    [
        "INSERT INTO patient (name, full_name) VALUES ('new', 'new')",
        "UPDATE patient SET name = name, full_name = name WHERE id = 1",
    ],
    [
        "INSERT INTO patient (full_name) VALUES ('new')",
        "UPDATE patient SET full_name = full_name WHERE id = 1",
    ],
];

#[derive(Default)]
struct Application {
    /// The current release, as an index into `RELEASES`. The writers stop when the index is out of range.
    release: AtomicUsize,
    commits: [AtomicUsize; TENANTS.len()],
}

pub async fn expand_backfill_and_contract(fleet: &Fleet) -> Result<()> {
    let rows =
        format!("{PATIENT} INSERT INTO patient (name) SELECT 'old' FROM generate_series(1, {OLD_ROWS});");
    let app = Channel::new(fleet, "load", &[("1_init.sql", &rows)]).await?;
    app.onboard("vn", &TENANTS[..2]).await?;
    app.onboard("eu", &TENANTS[2..]).await?;
    let application = Arc::new(Application::default());
    let mut writers = JoinSet::new();
    for (index, slug) in TENANTS.into_iter().enumerate() {
        app.pool(slug).await?;
        writers.spawn(application.clone().write(app.service.clone(), index));
    }

    let migrations = [("2_expand.sql", EXPAND), ("3_backfill.sql", BACKFILL), ("4_contract.sql", CONTRACT)];
    for file in migrations {
        application.wait_for_commits(&mut writers).await?;
        app.push(&[file])?;
        app.expect("rollout start load --wait", 0, &["4 of 4 done"])?;
        application.wait_for_commits(&mut writers).await?;
        application.release.fetch_add(1, SeqCst);
    }
    writers.join_all().await.into_iter().collect::<Result<()>>()?;

    let count = "SELECT count(*) FILTER (WHERE full_name = 'old'), count(*) FILTER (WHERE full_name = 'new') FROM patient";
    for (slug, commits) in TENANTS.iter().zip(&application.commits) {
        app.expect_sql(slug, count, &format!("{OLD_ROWS}|{}", commits.load(SeqCst))).await?;
    }
    Ok(())
}

impl Application {
    /// Runs the current release's transaction on one tenant in a loop. Returns at the first error, without retrying.
    async fn write(self: Arc<Application>, service: reeve_client::Fleet, tenant: usize) -> Result<()> {
        while let Some(statements) = RELEASES.get(self.release.load(SeqCst)) {
            let mut transaction = fixture::pool(&service, TENANTS[tenant]).await?.begin().await?;
            for statement in statements {
                sqlx::query(*statement).execute(&mut *transaction).await?;
            }
            transaction.commit().await?;
            self.commits[tenant].fetch_add(1, SeqCst);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Waits for several new commits in every tenant. Each tenant has one writer, which runs one transaction at a
    /// time. After these commits, no transaction of the previous release can still be open.
    async fn wait_for_commits(&self, writers: &mut JoinSet<Result<()>>) -> Result<()> {
        let counts = || self.commits.iter().map(|commits| commits.load(SeqCst));
        let before: Vec<usize> = counts().collect();
        let more = until("commits in every tenant", TIMEOUT, async || {
            ensure!(counts().zip(&before).all(|(now, before)| now > before + 5));
            Ok(Some(()))
        });
        tokio::select! {
            waited = more => waited,
            Some(ended) = writers.join_next() => ended?,
        }
    }
}
