//! Rolls out a migration that fails on the canary tenant, and then rolls out the corrected migration.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use reeve_client::request_id;
use reeve_client::v1::manage_rollout_request::Action;
use reeve_client::v1::rollout::State;
use reeve_client::v1::{GetRolloutRequest, ManageRolloutRequest, Rollout, StartRolloutRequest};
use reeve_local::until;
use reeve_schema::{File, Folder, Kind, Migration, Options, lint};

use crate::commands::demo::report::say;
use crate::commands::demo::{Demo, patients};
use crate::commands::schema::{PushOptions, push_folder};

const NAME: &str = "V999__needs_interpreter";
/// A migration that works on an empty development database, but fails on a table with rows.
const BROKEN: &str = "ALTER TABLE patient ADD needs_interpreter boolean NOT NULL;";
const CORRECTED: &str = "ALTER TABLE patient ADD needs_interpreter boolean NOT NULL DEFAULT false;";
const HAS_COLUMN: &str =
    "SELECT EXISTS (SELECT FROM information_schema.columns WHERE column_name = 'needs_interpreter')";
const TIMEOUT: Duration = Duration::from_secs(120);

impl Demo {
    pub(crate) async fn rollout(&mut self) -> Result<()> {
        self.show.stage("A migration whose canary fails and stops the rollout, then its correction");
        let total = self.hospitals.len();
        self.push_with(BROKEN).await?;
        let start = StartRolloutRequest {
            request_id: request_id(),
            channel: self.channel().to_owned(),
            canary_tenants: vec![self.hospitals.first().context("no hospital")?.slug.clone()],
            waves: vec!["region".to_owned()],
            // The hospitals have traffic, so each wave would be watched for half a minute.
            soak: Some(Default::default()),
            ..Default::default()
        };
        self.fleet.api().migrations().start_rollout(start).await?;
        let paused = self.rollout_reaches(State::Paused).await?;
        let canary = paused.tenants.first().context("no tenant failed")?;
        say(format!("{} failed: {}", canary.slug, canary.detail));
        let changed = self.hospitals_with_column().await?;
        ensure!(changed == 0, "the broken migration reached {changed} hospitals");
        let result = format!("paused, {changed} hospitals changed");
        self.show.row("rollout with a failed canary", result);

        let begun = Instant::now();
        self.push_with(CORRECTED).await?;
        let resume = ManageRolloutRequest {
            request_id: request_id(),
            rollout: paused.id,
            action: Action::Resume.into(),
            ..Default::default()
        };
        self.fleet.api().migrations().manage_rollout(resume).await?;
        let done = self.rollout_reaches(State::Done).await?;
        for wave in done.waves.iter().filter(|wave| wave.done_count > 0) {
            say(format!("wave {}: {} migrated", wave.name, wave.done_count));
        }
        let changed = self.hospitals_with_column().await?;
        ensure!(changed == total, "{changed} of {total} hospitals were migrated");
        // `migrated` can exceed `total`. Earlier stages created extra hospitals that are not in `self.hospitals`, and
        // the rollout migrates those hospitals too.
        let migrated: u32 = done.waves.iter().map(|wave| wave.done_count).sum();
        let failed = done.tenants.len();
        ensure!(failed == 0, "{:?}", done.tenants);
        let result = format!("{migrated} migrated, {failed} failed");
        self.show.row_of("corrected rollout", result, begun.elapsed());
        Ok(())
    }

    /// Pushes the example's migration folder, with `sql` added as a new migration.
    async fn push_with(&self, sql: &str) -> Result<()> {
        let dir = self.fleet.schema_dir(self.channel())?;
        let mut folder = Folder::read(dir, &Options::default())?;
        let file = File { path: format!("{NAME}.sql"), bytes: sql.into() };
        let migration = Migration::parse(folder.layout, Kind::Version, NAME.to_owned(), file, None)?;
        say(format!("pushing: {sql}"));
        for warning in lint(&migration.file, &migration.up) {
            say(format!("warning: {}", warning.message));
        }
        folder.versions.push(migration);
        let options = PushOptions { replace: true, ..Default::default() };
        let pushed = push_folder(self.fleet.api(), self.channel(), &folder, &options).await;
        pushed.map(drop).map_err(|failure| anyhow!("{failure}"))
    }

    /// Waits until the rollout stops running, and checks that it is then in the `expected` state.
    async fn rollout_reaches(&self, expected: State) -> Result<Rollout> {
        let rollout = until("the rollout to stop", TIMEOUT, async || {
            let request = GetRolloutRequest { rollout: self.channel().to_owned(), ..Default::default() };
            let response = self.fleet.api().migrations().get_rollout(request).await?;
            let rollout = response.into_inner().rollout;
            Ok(rollout.filter(|rollout| rollout.state() != State::Running))
        })
        .await?;
        ensure!(rollout.state() == expected, "unexpected end: {rollout:?}");
        Ok(rollout)
    }

    /// Counts the hospitals that have the new column. Each query uses the hospital's own login.
    async fn hospitals_with_column(&self) -> Result<usize> {
        let mut count = 0;
        for hospital in &self.hospitals {
            let pool = patients::pool(&self.service, hospital).await?;
            let has_column: bool = sqlx::query_scalar(HAS_COLUMN).fetch_one(&pool).await?;
            count += usize::from(has_column);
        }
        Ok(count)
    }
}
