//! Checks isolation rules F1 to F13 and F17 on one instance: its catalogs, its files and the agent's own state.
//!
//! ```text
//! shared_catalogs (F1–F7, F9, F13) · agent_state (F5) · logins (F10, F11) · hba (F8) · settings (F12)
//!     · inherited (F17) ─► findings
//! ```
//! The checks never run a view, function or operator that a tenant wrote.

mod agent_state;
mod hba;
mod inherited;
mod settings;

use std::collections::BTreeMap;

use reeve_database::Error;
use reeve_database::isolation::streams::{Registered, is_slot_of_move};
use reeve_database::isolation::{AllowedObjects, CheckTarget, begin, found, logins, shared_catalogs};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};

use crate::handle::Host;

/// PostgreSQL's plan for each query of the shared catalogs.
#[cfg(feature = "mutants")]
pub async fn plans(
    host: &Host,
    allowed: &AllowedObjects,
    target: CheckTarget<'_>,
) -> Result<Vec<(Rule, String)>, Error> {
    let mut session = begin(host.server()).await?;
    shared_catalogs::plans(host.server(), &mut session, allowed, target).await
}

/// Checks everything that all databases share: catalogs, settings, HBA rules and generated files.
pub async fn check(
    host: &Host,
    allowed: &AllowedObjects,
    target: CheckTarget<'_>,
) -> Result<Vec<ObservedFinding>, Error> {
    let mut session = begin(host.server()).await?;
    let registered = registered_streams(host);
    let mut found = shared_catalogs::check(host.server(), &mut session, allowed, target).await?;
    let registered = registered.or_since(registered_streams(host));
    found.retain(|found| !registered.has_slot(&found.subject));
    // `has_slot` recognises a move's slot only in a database that is named after its tenant.
    let is_adopted =
        |found: &ObservedFinding| found.tenant.as_ref().is_some_and(|of| host.server().is_adopted(of));
    found.retain(|found| !(is_slot_of_move(&found.subject) && is_adopted(found)));
    let wanted = host.desired_logins().checksums();
    // The agent is a superuser here, so the login check never skips anything for lack of privileges. Only the
    // `findings` of its result are needed.
    found.extend(logins::check(host.server(), &wanted, &mut session, target).await?.findings);
    found.extend(settings::check(host, &mut session).await?);
    found.extend(hba::check(host, &mut session, target).await?);
    found.extend(agent_state::check(host, target));
    found.extend(inherited::check(host));
    found.extend(foreign(host).await);
    Ok(found)
}

/// Findings for generated files that differ from what the agent wrote. Needs no session.
pub async fn foreign(host: &Host) -> Vec<ObservedFinding> {
    let files = host.config_files().foreign_files().await;
    let findings = files.iter().map(|file| {
        let subject = format!("{file} differs from what the agent wrote");
        found(Rule::Hba, None, subject, "")
    });
    findings.collect()
}

fn registered_streams(host: &Host) -> Registered {
    let known = host.streams().registered.lock().clone();
    Registered(known.or_else(|| (!host.tuning().has_streams()).then(BTreeMap::new)))
}
