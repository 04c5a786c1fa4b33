//! A channel's field `rollout`: migrates the tenants that are behind, and waits for them.

use std::collections::BTreeMap;

use reeve_client::v1::{self, rollout::State};
use reeve_convert::{self as convert, BadField, migration, time};
use reeve_describe::rollout::Counts;
use reeve_domain::consequence::some_names;
use reeve_domain::schema::migration::rollout::PER_INSTANCE;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use crate::commands::apply::diff::Difference;
use crate::commands::apply::values::{Time, normalize_name};
use crate::commands::{rollout, schema, tenant};
use crate::failure::Failure;
use crate::session::Session;

#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rollout {
    /// Only pushes the files. `reeve rollout start` migrates the tenants.
    #[serde(default)]
    pub manual: bool,
    /// Only tenants in these regions.
    #[serde(default)]
    pub regions: Vec<String>,
    /// Only tenants with all of these labels.
    #[serde(default)]
    labels: BTreeMap<String, String>,
    /// The first wave, by slug.
    #[serde(default)]
    pub canary_tenants: Vec<String>,
    /// The size of the first wave, if it is not named. Default: 1.
    canary_count: Option<u32>,
    /// The later waves, each as "25%", "region=NAME", "KEY=VALUE", "region" or "label:KEY". Default: 10%, 50%.
    #[serde(default)]
    waves: Vec<String>,
    /// How many tenants are migrated at once on one PostgreSQL instance. Default: 4.
    per_instance: Option<u32>,
    /// The rollout pauses when more tenants have failed: a number, or a percentage. Default: 0.
    #[serde(default)]
    #[schemars(extend("type" = ["integer", "string"]))]
    max_failures: String,
    /// How long to watch for new errors after each wave. Default: 30s if the wave has traffic.
    soak: Option<Time>,
    /// The rollout pauses if a migrated tenant has more new errors than this.
    max_errors: Option<u32>,
    locks: Option<Locks>,
}

/// How long a migration waits for locks.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Locks {
    /// In one try. Default: 500ms.
    lock_timeout: Option<Time>,
    /// In all tries. Default: 10m.
    retry_for: Option<Time>,
}

impl Rollout {
    pub fn normalize(&mut self) -> Result<(), String> {
        self.regions.iter_mut().try_for_each(|region| normalize_name("rollout.regions", region))?;
        self.canary_tenants.iter_mut().for_each(|slug| slug.make_ascii_lowercase());
        self.check().map_err(|bad| format!("rollout.{bad}"))
    }

    fn check(&self) -> Result<(), BadField> {
        let request = self.request("", &Status::default());
        migration::waves_from_wire(&request.waves)?;
        migration::budget_from_wire(&request.max_failures)?;
        migration::locks_from_wire(request.locks)?;
        convert::labels_from_wire("labels", &request.labels)?;
        if self.per_instance.is_some_and(|count| !PER_INSTANCE.contains(&count)) {
            return Err(BadField::new("per_instance", "must be 1 to 64"));
        }
        match self.canary_count.is_some() && !self.canary_tenants.is_empty() {
            true => Err(BadField::new("canary_count", "cannot be combined with canary_tenants")),
            false => Ok(()),
        }
    }

    pub fn request(&self, channel: &str, status: &Status) -> v1::StartRolloutRequest {
        let wire = |length: Option<Time>| length.map(|length| time::duration(length.0));
        // The registry refuses a canary that is up to date, as it is when an earlier rollout stopped halfway.
        let is_done = |name: &String| {
            status.tenants.iter().any(|one| !one.behind && (one.slug == *name || one.tenant_id == *name))
        };
        v1::StartRolloutRequest {
            channel: channel.to_owned(),
            version: status.held_at().unwrap_or_default(),
            regions: self.regions.clone(),
            labels: self.labels.clone().into_iter().collect(),
            canary_tenants: self.canary_tenants.iter().filter(|name| !is_done(name)).cloned().collect(),
            canary_count: self.canary_count,
            waves: self.waves.clone(),
            per_instance: self.per_instance.unwrap_or_default(),
            max_failures: self.max_failures.clone(),
            soak: wire(self.soak),
            max_errors: self.max_errors,
            locks: self.locks.map(|locks| v1::LockLimits {
                lock_timeout: wire(locks.lock_timeout),
                retry_for: wire(locks.retry_for),
            }),
            ..Default::default()
        }
    }

    /// The dry run of the rollout that would follow `after_push`.
    pub async fn check_start(
        &self,
        session: &Session,
        channel: &str,
        status: &Status,
        after_push: Option<v1::PushSchemaRequest>,
    ) -> Result<(), Failure> {
        let request =
            v1::StartRolloutRequest { validate_only: true, after_push, ..self.request(channel, status) };
        start(session, request).await.map(drop)
    }

    /// Waits for the open rollout, and then migrates the tenants that are still behind. Fails if a rollout is paused.
    pub async fn run(&self, session: &Session, channel: &str) -> Result<(), Failure> {
        let mut status = Status::read(session, channel, self).await?;
        if let Some(open) = status.open.take() {
            rollout::finish(session, open).await?;
            status = Status::read(session, channel, self).await?;
        }
        match status.due().is_empty() {
            true => Ok(()),
            false => rollout::finish(session, start(session, self.request(channel, &status)).await?).await,
        }
    }

    pub fn selects(&self, tenant: &v1::Tenant) -> bool {
        let is_in_region =
            tenant.placement.as_ref().is_some_and(|place| self.regions.contains(&place.region));
        (self.regions.is_empty() || is_in_region)
            && self.labels.iter().all(|(key, value)| tenant.labels.get(key) == Some(value))
    }
}

async fn start(session: &Session, mut request: v1::StartRolloutRequest) -> Result<v1::Rollout, Failure> {
    request.request_id = reeve_client::request_id();
    let response = session.api()?.migrations().start_rollout(session.ask(request)).await;
    let response = response.map_err(|refusal| schema::refused(refusal, "no rollout was started"))?;
    Ok(response.into_inner().rollout.unwrap_or_default())
}

pub(super) async fn abort(session: &Session, id: &str, validate_only: bool) -> Result<(), Failure> {
    let request = v1::ManageRolloutRequest {
        request_id: reeve_client::request_id(),
        rollout: id.to_owned(),
        action: v1::manage_rollout_request::Action::Abort.into(),
        validate_only,
        ..Default::default()
    };
    session.api()?.migrations().manage_rollout(session.ask(request)).await?;
    Ok(())
}

/// How far a channel's tenants are.
#[derive(Default)]
pub(super) struct Status {
    /// The unpinned tenants that the rollout selects.
    pub tenants: Vec<v1::TenantSchema>,
    pub open: Option<v1::Rollout>,
    /// Without its tenants.
    pub counts: v1::GetSchemaStatusResponse,
}

impl Status {
    pub async fn read(session: &Session, channel: &str, wanted: &Rollout) -> Result<Status, Failure> {
        let mut counts = schema::status_of_channel(session, channel).await?;
        let mut tenants = std::mem::take(&mut counts.tenants);
        tenants.retain(|one| !one.pinned);
        if !wanted.regions.is_empty() || !wanted.labels.is_empty() {
            let (mut selected, _) = tenant::list(session, "", v1::tenant::State::Unspecified).await?;
            selected.retain(|one| wanted.selects(one));
            tenants.retain(|one| selected.iter().any(|other| other.id == one.tenant_id));
        }
        let open = match counts.rollout_id.as_str() {
            "" => None,
            id => Some(rollout::get(session, id).await?),
        };
        Ok(Status { tenants, open, counts })
    }

    /// Makes this the status after a push. With `changes_options`, the push gives every tenant work.
    pub fn assume(&mut self, pushed: &v1::PushSchemaResponse, changes_options: bool) {
        let adds = !pushed.added_versions.is_empty();
        if adds || pushed.replaced_count > 0 {
            let newest = pushed.schema.as_ref().map_or(0, |schema| schema.newest_version);
            (self.counts.current_version, self.counts.newest_version) = (newest, newest);
            self.tenants.iter_mut().for_each(|one| one.behind = one.version < newest);
        }
        if adds || pushed.repeatables_changed || changes_options {
            self.tenants.iter_mut().for_each(|one| one.behind = true);
        }
    }

    /// Removes the open rollout and returns its id, if failures have paused it on its way to a version that the push
    /// does not keep. A pause for any other reason is left to a person.
    pub fn take_failed(&mut self, kept: usize) -> Option<String> {
        let failed = self.open.take_if(|open| {
            open.state() == State::Paused
                && !open.rolling_back
                && open.to_version as usize > kept
                && Counts::of(&open.waves).failed > 0
        });
        failed.map(|open| open.id)
    }

    /// The slugs of the tenants to migrate.
    pub fn due(&self) -> Vec<&str> {
        self.tenants.iter().filter(|one| one.behind).map(|one| one.slug.as_str()).collect()
    }

    /// The earlier version at which a rollback or a rollout has left the channel. A run must not undo that decision.
    pub fn held_at(&self) -> Option<String> {
        let current = self.counts.current_version;
        let named = self.counts.versions.iter().find(|one| one.version == current && !one.name.is_empty());
        (current < self.counts.newest_version && self.open.is_none())
            .then(|| named.map_or_else(|| current.to_string(), |one| one.name.clone()))
    }

    pub fn differences(&self) -> Vec<Difference> {
        let mut found = Vec::new();
        if let Some(open) = &self.open {
            let (state, to) = match open.state() {
                State::Paused => ("paused", "done, which needs `reeve rollout resume`"),
                _ => ("running", "done"),
            };
            let from = format!("{} is {state}", open.id).into();
            found.push(Difference { field: "rollout".to_owned(), from, to: to.into() });
        }
        let due = self.due();
        if !due.is_empty() {
            let to = format!("{} ({})", due.len(), some_names(&due)).into();
            found.push(Difference { field: "tenants_to_migrate".to_owned(), from: Value::Null, to });
        }
        found
    }
}
