//! Proposes a change that may have consequences, and reports any other refusal first.

use futures::future::BoxFuture;
use tonic::Status;

use super::{HandlerContext, ProposalOutcome};
use crate::api::middleware::admission::AdmittedCall;
use crate::policy::{Intent, Permit};

impl HandlerContext {
    /// Like `propose_or_dry_run`. If the change would fail anyway, for example under a legal hold, the caller gets that
    /// refusal, and is not asked to accept its consequences.
    ///
    /// Do not use this for a command that carries the acceptance, such as a forced one. The state machine would refuse
    /// it for lack of that acceptance, and the caller would never see the consequences.
    pub(in crate::api) fn propose_harmful<'a>(
        &'a self,
        call: &'a AdmittedCall,
        permit: Permit,
        intent: Intent,
        validate_only: bool,
    ) -> BoxFuture<'a, Result<ProposalOutcome, Status>> {
        Box::pin(async move {
            if !validate_only && intent.consequences().iter().any(|one| !call.accepts(one.kind)) {
                self.propose_or_dry_run(call, permit.clone(), intent.clone(), true).await?;
            }
            self.propose_or_dry_run(call, permit, intent, validate_only).await
        })
    }
}
