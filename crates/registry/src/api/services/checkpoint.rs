//! CheckpointService: shows and requests signed checkpoints, and manages the settings of the audit stores.

use reeve_audit::objects;
use reeve_convert::{BadField, time};
use reeve_domain::audit;
use reeve_domain::audit::checkpoint::{self, CheckpointCommand, Lock, Written};
use reeve_domain::audit::store::{UsedStore, regional, verification};
use reeve_domain::values::Name;
use reeve_domain::{Command, State, digest};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::checkpoint_service_server::CheckpointService;
use tonic::{Request, Response, Status};

use super::history;
use crate::api::context::HandlerContext;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::policy::{self, Denied, Intent};
use crate::{audit_log, controllers};

pub(crate) struct CheckpointHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl CheckpointService for CheckpointHandler {
    async fn get_checkpoint_status(
        &self,
        request: Request<v1::GetCheckpointStatusRequest>,
    ) -> Result<Response<v1::GetCheckpointStatusResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::decide(&reading.state, &call.caller, call.action(), None)?;
        Ok(Response::new(v1::GetCheckpointStatusResponse {
            status: Some(status_of(&reading.state)),
            freshness: Some(reading.freshness),
        }))
    }

    async fn get_signed_checkpoint(
        &self,
        request: Request<v1::GetSignedCheckpointRequest>,
    ) -> Result<Response<v1::GetSignedCheckpointResponse>, Status> {
        let (call, _) = self.ctx.admit(request)?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        // A checkpoint lists every tenant, so refuse the call if a policy hides any tenant from the caller.
        let grant = policy::authorize_role(&state, &call.caller, call.action())?;
        if let Some(policy) = grant.visibility().and_then(|policies| policies.hiding_any()) {
            return Err(Denied::hidden_by(&policy).into());
        }
        let checkpoint = self.read_last(&state).await;
        let checkpoint = checkpoint.map_err(|why| error::status(Reason::WrongState, why, &[]))?;
        Ok(Response::new(v1::GetSignedCheckpointResponse { checkpoint }))
    }

    async fn create_checkpoint(
        &self,
        request: Request<v1::CreateCheckpointRequest>,
    ) -> Result<Response<v1::CreateCheckpointResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let intent =
            Intent::new(Command::Checkpoint(CheckpointCommand::Request)).once(self.ctx.key(&call, &wire)?);
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::CreateCheckpointResponse { status: Some(status_of(&outcome.state)) }))
    }

    async fn update_checkpoint_settings(
        &self,
        request: Request<v1::UpdateCheckpointSettingsRequest>,
    ) -> Result<Response<v1::UpdateCheckpointSettingsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        // An invalid duration becomes 0, which is refused as too short.
        let millis =
            |every| time::length(every).map_or(0, |every| u64::try_from(every.as_millis()).unwrap_or(0));
        let name = |field: &'static str, text: &str| {
            let name = (!text.is_empty()).then(|| Name::parse(text)).transpose();
            name.map_err(|error| BadField::new(field, error))
        };
        let clear_region = name("clear_region", &wire.clear_region)?;
        let command = CheckpointCommand::Configure {
            retention_days: Some(wire.retention_days).filter(|days| *days > 0),
            every_ms: wire.checkpoint_every.as_ref().map(millis),
            stores: audit::store::Settings {
                regional_store: name("regional_store", &wire.regional_store)?,
                clear_region: clear_region.clone(),
                verify_every_ms: wire.verify_every.as_ref().map(millis),
                accept_problems: wire.accept_problems,
            },
        };
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        command.validate().map_err(|(field, why)| error::field(field, why))?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let setting = &self.ctx.node.audit_log.settings.store;
        let leaves =
            clear_region.and_then(|region| regional::consequence_of_clearing(&state, &region, setting));
        let mut found = Vec::from_iter(leaves);
        if wire.retention_days > 0 {
            let (founded, now) = (history::founded(&self.ctx).await, controllers::now(&state));
            found.extend(audit::retention::shortened(&state, wire.retention_days, founded, now));
        }
        let intent = Intent::new(Command::Checkpoint(command)).once(key).with_consequences(found);
        let outcome = self.ctx.propose_harmful(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::UpdateCheckpointSettingsResponse { status: Some(status_of(&outcome.state)) }))
    }
}

impl CheckpointHandler {
    async fn read_last(&self, state: &State) -> Result<String, String> {
        let last = state.checkpoints.last.as_ref();
        let last = last.ok_or("there is no checkpoint yet; an admin can run `reeve audit checkpoint`")?;
        let name = objects::checkpoint(last.number);
        let mut why = format!("{name} is missing from the audit store, or was altered");
        for used in state.audit_store.used.iter().rev() {
            let read = match audit_log::store::open_used(&self.ctx.node, state, used) {
                Ok(opened) => objects::read(&opened.store, &name).await.map_err(|error| error.to_string()),
                Err(error) => Err(error),
            };
            match read {
                Ok(Some(bytes)) if digest::of_bytes(&[&bytes]) == last.hash => {
                    return Ok(String::from_utf8_lossy(&bytes).into_owned());
                }
                Ok(_) => {}
                Err(error) => why = error,
            }
        }
        Err(format!("{why}; check the store with `reeve audit verify`"))
    }
}

fn status_of(state: &State) -> v1::CheckpointStatus {
    let (known, settings) = (&state.checkpoints, state.checkpoints.settings());
    let written = |last: &Written| v1::checkpoint_status::Written {
        number: last.number,
        create_time: Some(time::timestamp(last.at)),
        revision: last.revision.0,
        sha256: digest::hex(&last.hash),
        store: last.store.to_string(),
    };
    let lock = match known.lock() {
        Lock::Locked => v1::ObjectLockStatus::Locked,
        Lock::NotLocked => v1::ObjectLockStatus::NotLocked,
        Lock::NotChecked => v1::ObjectLockStatus::NotChecked,
    };
    // While a request for a new checkpoint is pending, do not report that an earlier checkpoint is missing from the
    // store. A caller that is waiting for the new checkpoint would conclude that its request had failed.
    let loss = audit_log::presence::recent_loss(state, controllers::now(state))
        .filter(|_| known.requested.is_none());
    v1::CheckpointStatus {
        public_key: known.key.as_ref().map(|key| digest::hex(&key.public)).unwrap_or_default(),
        retention_days: settings.retention_days,
        checkpoint_every: Some(time::millis(settings.every_ms)),
        last: known.last.as_ref().map(written),
        object_lock: lock as i32,
        requested_revision: known.requested.map_or(0, |revision| revision.0),
        error: known.failure.clone().or(loss).unwrap_or_default(),
        overdue: checkpoint::overdue(state, controllers::now(state)).is_some(),
        stores: stores_of(state),
        verification: Some(verification_of(state)),
    }
}

fn stores_of(state: &State) -> Vec<v1::checkpoint_status::Store> {
    let chosen = regional::present(state).map(|(_, own)| own);
    let mut all = regional::all(state);
    for own in chosen {
        if !all.iter().any(|used| used.url == own.url) {
            all.push(own);
        }
    }
    let shown = |used: &UsedStore| {
        let region = regional::present(state).find(|(_, own)| own.url == used.url);
        v1::checkpoint_status::Store {
            name: used.name.to_string(),
            url: used.url.clone(),
            region: used.find(state).map(|store| store.region.to_string()).unwrap_or_default(),
            for_fleet: state.audit_store.used.last() == Some(used),
            for_region: region.map(|(region, _)| region.to_string()).unwrap_or_default(),
        }
    };
    all.into_iter().map(shown).collect()
}

fn verification_of(state: &State) -> v1::checkpoint_status::Verification {
    let known = &state.audit_verification;
    let problems = known.problems.as_ref();
    v1::checkpoint_status::Verification {
        every: Some(time::millis(known.interval_ms())),
        complete_time: known.completed.map(time::timestamp),
        problems: problems.map_or(0, |problems| problems.count),
        first_problem: problems.map(|problems| problems.first.clone()).unwrap_or_default(),
        accepted: problems.is_some() && known.open_problems().is_none(),
        error: verification::unverified(state, controllers::now(state)).unwrap_or_default(),
    }
}
