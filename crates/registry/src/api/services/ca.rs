//! CaService: shows the CA, renews and rotates it, and tells callers when to renew their certificates.

use std::time::SystemTime;

use reeve_convert::{self as convert, BadField, time};
use reeve_domain::cluster::ca::{self, Behind, CaCommand, Gate, Stage};
use reeve_domain::consequence::Kind;
use reeve_domain::{Command, State};
use reeve_pki::{Certificate, bundle};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::ca_service_server::CaService;
use reeve_proto::v1::rotate_ca_request::Step;
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::status;
use crate::authority::ca::{Error, renewal_time};
use crate::controllers;
use crate::policy::{self, Intent};

const BEHIND_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 4 << 10;

pub(crate) struct CaHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl CaService for CaHandler {
    async fn get_ca(
        &self,
        request: Request<v1::GetCaRequest>,
    ) -> Result<Response<v1::GetCaResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::decide(&reading.state, &call.caller, call.action(), None)?;
        Ok(Response::new(v1::GetCaResponse {
            ca: Some(self.shown(&reading.state)),
            freshness: Some(reading.freshness),
        }))
    }

    async fn check_certificate(
        &self,
        request: Request<v1::CheckCertificateRequest>,
    ) -> Result<Response<v1::CheckCertificateResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let is_current = |state: &State| {
            let (issuing, roots) = (&state.cluster.issuing_chain_pem, &state.cluster.root_ca_pem);
            bundle::is_current(&wire.certificate_chain_pem, &wire.trusted_roots_pem, issuing, roots)
        };
        // If the caller's certificate does not match the CA in this node's State, the State may be stale. In that
        // case, catch up with the leader first.
        let state = self.ctx.state_with(&call, is_current).await?;
        let permit = policy::decide(&state, &call.caller, call.action(), None)?;
        let renew = !is_current(&state);
        let is_unconfirmed =
            state.ca.rotation.as_ref().is_some_and(|r| !r.confirmed.contains(&**call.caller.id()));
        if !renew && is_unconfirmed {
            let confirm = Command::Ca(CaCommand::Confirm(state.ca.roots_changed));
            self.ctx.propose(&call, permit, Intent::new(confirm)).await?;
        }
        Ok(Response::new(v1::CheckCertificateResponse {
            renew,
            check_interval: Some(time::duration(self.ctx.node.authority.check_interval())),
        }))
    }

    async fn renew_ca(
        &self,
        request: Request<v1::RenewCaRequest>,
    ) -> Result<Response<v1::RenewCaResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        if wire.secret_key.len() > KEY_BYTES_MAX {
            return Err(BadField::new("secret_key", "is too long for a private key").into());
        }
        let root_key = Some(wire.secret_key.as_str()).filter(|pem| !pem.is_empty());
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let permit = policy::decide(&state, &call.caller, call.action(), None)?;
        let command =
            self.ctx.node.authority.renew_issuing(&state, root_key, wire.keep_key).map_err(not_made)?;
        let intent = Intent::new(Command::Ca(CaCommand::Renew(command))).once(key);
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::RenewCaResponse { ca: Some(self.shown(&outcome.state)) }))
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> Result<Response<v1::RotateCaResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        call.accept_if(Kind::Lockout, wire.force);
        let key = self.ctx.key(&call, &wire)?;
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let permit = policy::decide(&state, &call.caller, call.action(), None)?;
        let gate = self.gate(wire.validate_only || call.accepts(Kind::Lockout));
        let command = match wire.step() {
            Step::Unspecified => {
                return Err(BadField::new("step", "must be START, SWITCH, FINISH or REVERT").into());
            }
            Step::Start => CaCommand::Start(self.ctx.node.authority.new_hierarchy(&state).map_err(not_made)?),
            Step::Switch => CaCommand::Switch(gate),
            Step::Finish => CaCommand::Finish(gate),
            Step::Revert => {
                check_revertible(&state)?;
                CaCommand::Revert(gate)
            }
        };
        let found = ca::consequence(&state, controllers::now(&state), &command);
        let intent = Intent::new(Command::Ca(command)).once(key).with_consequences(found);
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::RotateCaResponse { ca: Some(self.shown(&outcome.state)) }))
    }
}

impl CaHandler {
    fn gate(&self, force: bool) -> Gate {
        let settle = 2 * self.ctx.node.authority.check_interval();
        Gate { settle_ms: u64::try_from(settle.as_millis()).unwrap_or(u64::MAX), force }
    }

    fn shown(&self, state: &State) -> v1::Ca {
        let now = controllers::now(state);
        let rotation = state.ca.rotation.as_ref();
        let stage = match rotation.map(|rotation| rotation.stage) {
            None => v1::ca::Stage::Stable,
            Some(Stage::Trusting) => v1::ca::Stage::Trusting,
            Some(Stage::Issuing) => v1::ca::Stage::Issuing,
            Some(Stage::Reverting) => v1::ca::Stage::Reverting,
        };
        let certificate = |one: &Certificate| v1::ca::Certificate {
            sha256: hex::encode(one.sha256),
            expire_time: Some(one.not_after.into()),
        };
        let behind = ca::behind(state, now);
        v1::Ca {
            stage: stage as i32,
            stage_time: rotation.map(|rotation| time::timestamp(rotation.since)),
            roots: bundle::certificates(&state.cluster.root_ca_pem).iter().map(certificate).collect(),
            issuing: bundle::certificates(&state.cluster.issuing_chain_pem).first().map(certificate),
            renew_time: renewal_time(state).map(Into::into),
            has_root_key: state.ca.root_key.is_some(),
            roots_pem: state.cluster.root_ca_pem.clone(),
            behind_count: u32::try_from(behind.len()).unwrap_or(u32::MAX),
            behind: behind.into_iter().take(BEHIND_MAX).map(shown_behind).collect(),
            ready: rotation.is_some() && self.gate(false).check(state, now).is_ok(),
        }
    }
}

fn shown_behind(behind: Behind) -> v1::ca::Behind {
    let is_enrollment_token = matches!(behind, Behind::EnrollmentToken { .. });
    let (name, role, expires) = match behind {
        Behind::Principal { id, role } => (id, role, None),
        Behind::EnrollmentToken { id, role } => (id.to_string(), role, None),
        Behind::Token { name, role, expires } => (name, role, Some(expires)),
    };
    v1::ca::Behind {
        name,
        role: convert::role(role) as i32,
        is_enrollment_token,
        token_expire_time: expires.map(time::timestamp),
    }
}

/// Refuses to revert a rotation if the old CA can no longer issue certificates.
fn check_revertible(state: &State) -> Result<(), Status> {
    let Some(rotation) = state.ca.rotation.as_ref().filter(|rotation| rotation.stage == Stage::Issuing)
    else {
        return Ok(());
    };
    let chain = bundle::certificates(&rotation.other.issuing_chain_pem);
    // `chain` is the old issuing CA, followed by the old root. If the registry holds the root's key, it can renew an
    // expired issuing CA at once, so check the root's expiry. Without that key, check the issuing CA's expiry.
    let limit = chain.get(usize::from(rotation.other.root_key.is_some()));
    match limit.is_some_and(|certificate| certificate.not_after > SystemTime::now()) {
        true => Ok(()),
        false => Err(wrong_state("the old CA has expired; finish the rotation")),
    }
}

fn not_made(error: Error) -> Status {
    match error {
        Error::NoRootKey => wrong_state(
            "the registry does not hold the root CA's key; pass ca/root.key from `cluster init` with --root-key, \
             or replace the root with `reeve ca rotate start`",
        ),
        Error::Sign(reeve_pki::ca::Error::RootExpired) => {
            wrong_state("the root CA has expired; replace it with `reeve ca rotate start`")
        }
        Error::Sign(wrong @ reeve_pki::ca::Error::WrongRootKey) => {
            error::field("secret_key", wrong.to_string())
        }
        other => status::internal("creating a CA", &other),
    }
}

fn wrong_state(message: &str) -> Status {
    error::status(Reason::WrongState, message.to_owned(), &[])
}
