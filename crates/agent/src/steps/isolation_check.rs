//! The step `audit`: runs the isolation checks for one tenant and fails on any finding.

use reeve_database::Error;
use reeve_host::outcome::{Outcome, Proof, StepResult};

use super::Context;

/// Checks the instance and the tenant's database. A finding is a retryable error, because a repair may be under way.
pub(super) async fn audit(context: &Context<'_>) -> StepResult {
    let found =
        reeve_host::isolation::check_tenant(context.host, context.allowed, &context.tenant.id).await?;
    let Some(first) = found.first() else {
        return Ok(Outcome::Done(Proof::of(
            "isolation check: F1 to F13 checked, no blocking finding",
        )));
    };
    let more = match found.len() {
        1 => String::new(),
        count => format!(", and {} more", count - 1),
    };
    Err(Error::retry(
        "FINDING",
        format!("{}: {}{more}", first.rule, first.subject),
    ))
}
