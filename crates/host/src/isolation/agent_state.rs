//! Isolation rule F5: finds entries for unknown tenants in the agent's own state files.
//!
//! If the agent's disk is restored from an old copy, the entries of deleted tenants can come back. The agent would
//! then write their rules into `pg_hba.conf` at every start.

use std::collections::BTreeSet;

use reeve_database::isolation::{CheckTarget, found};
use reeve_domain::TenantId;
use reeve_domain::machine::frozen_text::ORPHANED;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};

use crate::handle::Host;

/// Returns one finding for each unknown tenant, because all of a tenant's entries are removed together.
pub(super) fn check(host: &Host, target: CheckTarget<'_>) -> Vec<ObservedFinding> {
    let CheckTarget::All(known) = target else {
        return Vec::new();
    };
    let logins = host.desired_logins().checksums();
    let with_login = logins.keys().filter_map(|role| TenantId::parse(role.rsplit_once('_')?.0).ok());
    let kept: BTreeSet<TenantId> = host.hba().allowlists().into_keys().chain(with_login).collect();
    let strange = kept.difference(known).map(|tenant| {
        let subject = format!("{ORPHANED}HBA rules or login of {tenant}, in the agent's own files");
        found(Rule::Unknown, Some(tenant.clone()), subject, "")
    });
    strange.collect()
}
