//! Refuses the steps and features that an external server cannot support, because the agent does not run that server.

use reeve_database::Error;
use reeve_database::server::capabilities::MISSING_CAPABILITY;
use reeve_database::tenant::TenantSpec;
use reeve_domain::audit::store::reports;
use reeve_domain::group::{integrity, replication};
use reeve_domain::machine::operation::Goal;
use reeve_domain::machine::operation::declaration::Server;

use super::Hosting;

const OWN_CAPABILITIES: [&str; 4] = [
    reports::CAPABILITY,
    integrity::CAPABILITY,
    replication::lease::CAPABILITY,
    replication::lease::LONG_CAPABILITY,
];

impl Hosting {
    /// Whether the agent announces this step or capability to the registry.
    pub(crate) fn supports(&self, name: &str) -> bool {
        let step = Goal::parse(name).and_then(Goal::agent_spec);
        let needs_own =
            OWN_CAPABILITIES.contains(&name) || step.is_some_and(|step| step.server == Server::Own);
        self.own().is_some() || !needs_own
    }

    /// Refuses a step that this server cannot carry out in full, so that no part of the order is silently ignored.
    pub(crate) fn check_supported(&self, goal: Goal, tenant: &TenantSpec) -> Result<(), Error> {
        if !self.supports(goal.as_str()) {
            return Err(no_wal_archive());
        }
        let admits = matches!(goal, Goal::CreateRoles | Goal::AddHbaRules | Goal::UpdateHbaRules);
        if admits && !tenant.allowlist.is_empty() && self.own().is_none() {
            let why = "an allowlist needs pg_hba.conf, which only the provider can edit on an external server; \
                       use the provider's firewall, or place the tenant on a group that Reeve manages";
            return Err(Error::permanent(MISSING_CAPABILITY, why));
        }
        Ok(())
    }
}

pub(crate) fn no_wal_archive() -> Error {
    let why = "use the provider's point-in-time recovery: Reeve has no WAL archive of an external server";
    Error::permanent(MISSING_CAPABILITY, why)
}
