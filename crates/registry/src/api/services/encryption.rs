//! EncryptionService: shows encryption at rest, and records attestations and requirements.

use reeve_convert::{self as convert, BadField};
use reeve_domain::backup::deleted;
use reeve_domain::consequence::Kind;
use reeve_domain::group::encryption::{self, EncryptionCommand, Subject};
use reeve_domain::{Command, State};
use reeve_proto::v1;
use reeve_proto::v1::encryption_service_server::EncryptionService;
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::policy::{self, Intent};

const EVIDENCE_BYTES_MAX: usize = 500;

pub(crate) struct EncryptionHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl EncryptionService for EncryptionHandler {
    async fn get_encryption(
        &self,
        request: Request<v1::GetEncryptionRequest>,
    ) -> Result<Response<v1::GetEncryptionResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::decide(&reading.state, &call.caller, call.action(), None)?;
        Ok(Response::new(v1::GetEncryptionResponse {
            encryption: Some(shown(&reading.state, &call)?),
            freshness: Some(reading.freshness),
        }))
    }

    async fn attest_encryption(
        &self,
        request: Request<v1::AttestEncryptionRequest>,
    ) -> Result<Response<v1::AttestEncryptionResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let member = parse::name("member", &wire.member)?;
        convert::line("evidence", &wire.evidence, EVIDENCE_BYTES_MAX)?;
        if !wire.withdraw && wire.evidence.trim().is_empty() {
            return Err(BadField::new("evidence", "is required").into());
        }
        let evidence = (!wire.withdraw).then_some(wire.evidence);
        let intent =
            Intent::new(Command::Encryption(EncryptionCommand::Attest { member, evidence })).once(key);
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::AttestEncryptionResponse { encryption: Some(shown(&outcome.state, &call)?) }))
    }

    async fn require_encryption(
        &self,
        request: Request<v1::RequireEncryptionRequest>,
    ) -> Result<Response<v1::RequireEncryptionResponse>, Status> {
        let (mut call, wire) = self.ctx.admit(request)?;
        call.accept_if(Kind::Unencrypted, wire.force);
        let key = self.ctx.key(&call, &wire)?;
        let subject = match (parse::name_or_none("region", &wire.region)?, wire.tenant.as_str()) {
            (Some(region), "") => Subject::Region(region),
            (None, "") => return Err(BadField::new("tenant", "is required unless a region is given").into()),
            (Some(_), _) => return Err(BadField::new("region", "cannot be combined with a tenant").into()),
            (None, text) => {
                lookup::check_short_text("tenant", text)?;
                let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
                let id = state.find_tenant(text).ok().map(|tenant| &tenant.id);
                let id = id.or_else(|| deleted::find(&state, text));
                Subject::Tenant(id.ok_or_else(|| status::no_tenant(text))?.clone())
            }
        };
        let state = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let permit = policy::decide(&state, &call.caller, call.action(), None)?;
        let found = if wire.waive { Vec::new() } else { encryption::consequences(&state, &subject) };
        let force = wire.validate_only || call.accepts(Kind::Unencrypted);
        let command = EncryptionCommand::Require { subject, required: !wire.waive, force };
        let intent = Intent::new(Command::Encryption(command)).once(key).with_consequences(found);
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::RequireEncryptionResponse { encryption: Some(shown(&outcome.state, &call)?) }))
    }
}

/// The fleet's encryption status. Tenants that a policy hides from the caller are left out.
fn shown(state: &State, call: &AdmittedCall) -> Result<v1::Encryption, Status> {
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let mut shown = convert::encryption::fleet(state);
    if grant.visibility().is_some() {
        shown.tenants.retain(|slug| state.find_tenant(slug).is_ok_and(|tenant| grant.can_see(state, tenant)));
    }
    Ok(shown)
}
