//! The step `probe` on a shared server, where privileges alone keep a tenant out of other databases.
//!
//! PostgreSQL checks the `CONNECT` privilege only after it has accepted the password, so the probe must use the
//! tenant's real password in each attempt. The probe connects only to databases that Reeve manages.

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_database::isolation::attempts::refusal;
use reeve_domain::machine::frozen_text::ESCAPES_NOT_CHECKED;
use reeve_host::outcome::{Outcome, Proof, StepResult};

use super::{Context, probe};
use crate::hosting::BLOCKED;

/// Verifies the tenant's isolation by logging in as the tenant.
pub(super) async fn run(context: &Context<'_>) -> StepResult {
    let mut proof = Proof::default();
    proof.lines.push(check_login(context).await?);
    proof.lines.push(match probe::check_escapes(context).await {
        Err(error) if error.code() == BLOCKED => {
            format!("{ESCAPES_NOT_CHECKED}: the tenant is blocked, so it cannot connect")
        }
        other => other?,
    });
    let server = context.hosting.server();
    let login = context.login()?;
    let role = Ident::role(&context.tenant.id, login.slot.ending());
    let canary = ("the canary database", server.canary().to_owned());
    let neighbour = probe::neighbour(context).await?;
    let neighbour = neighbour.map(|database| ("another tenant's database", database));
    for (what, database) in [canary].into_iter().chain(neighbour) {
        let Some(code) = refusal(server, role.as_str(), &login.password, &database).await? else {
            return Err(Error::permanent("LEAK", format!("{what}: the tenant's login was admitted")));
        };
        proof.lines.push(probe::check_refusal(what, &code)?);
        context.progress.keep_alive();
    }
    proof.lines.push(check_login(context).await?);
    Ok(Outcome::Done(proof))
}

/// Verifies that the tenant's password works, so that the refusals elsewhere are meaningful. This also succeeds for a
/// tenant that is blocked from its own database, because PostgreSQL accepts the password before it refuses the
/// connection.
async fn check_login(context: &Context<'_>) -> Result<String, Error> {
    match probe::check_login(context).await {
        Err(error) if error.code() == BLOCKED => {
            Ok("the tenant's password is accepted, but the tenant is blocked from its database".to_owned())
        }
        other => other,
    }
}
