//! The step `prove_absence`: verifies that a tenant has no role, database, HBA rule or session left.

use reeve_database::{Error, provision};
use reeve_host::outcome::{Outcome, Proof, StepResult};

use super::Context;

/// Fails if the tenant still has a role, database, HBA rule or session. The error lists the leftovers.
pub(super) async fn prove(context: &Context<'_>) -> StepResult {
    let (hosting, id) = (context.hosting, &context.tenant.id);
    let mut left = Vec::new();
    let roles = provision::tenant_roles::existing(hosting.server(), id).await?;
    if !roles.is_empty() {
        left.push(format!("{} roles", roles.len()));
    }
    if provision::exists(hosting.server(), id).await? {
        left.push("a database".to_owned());
    }
    let is_in_file = hosting.own().map(|host| host.hba().file_mentions(id));
    if hosting.has_rules(id) || is_in_file.transpose()? == Some(true) {
        left.push("HBA rules".to_owned());
    }
    // An adopted database's name is not looked for: after a release, the team's own logins are connected to it.
    let sessions: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM pg_stat_activity WHERE datname = $1 OR usename LIKE $1 || '%'",
    )
    .bind(id.to_string())
    .fetch_one(hosting.server())
    .await?;
    if sessions > 0 {
        left.push(format!("{sessions} sessions"));
    }
    if !left.is_empty() {
        return Err(Error::retry("LEFTOVER", format!("still present: {}", left.join(", "))));
    }
    Ok(Outcome::Done(Proof::of(match hosting.own() {
        Some(_) => "absence: no role, no database, no HBA rule, no session",
        None => "absence: no role, no database, no session",
    })))
}
