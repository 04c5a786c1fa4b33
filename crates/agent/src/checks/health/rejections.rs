//! Decides why PostgreSQL rejects a tenant's login. Either the login was lost when the hosting provider failed over,
//! or it was changed on the running server.
//!
//! An asynchronous replica may lack the last password rotation. If that replica is promoted, it rejects the tenant's
//! login at the first probe after the failover.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;

use super::FAILURES_MIN;

/// Why PostgreSQL rejected a tenant's login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    WrongPassword,
    /// The password is right, but the role has `NOLOGIN` or `pg_hba.conf` refuses it.
    Disabled,
}

/// How a login came to be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenLogin {
    /// Either the login worked until the server restarted or failed over, or its password was already wrong at this
    /// agent's first probe.
    Lost,
    /// The password was changed while the server was running.
    Changed,
}

/// Tracks which logins PostgreSQL has accepted or rejected since this agent process started.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// For each tenant: the server's start count at the last probe, and the number of consecutive rejections.
    last: BTreeMap<TenantId, (u32, u32)>,
    broken: BTreeMap<TenantId, BrokenLogin>,
}

impl Rejections {
    pub(super) fn note_accepted(&mut self, tenant: &TenantId, starts: u32) {
        self.last.insert(tenant.clone(), (starts, 0));
        self.broken.remove(tenant);
    }

    /// Records a rejection. `starts` counts how often the server has started or failed over.
    ///
    /// A login that was already failing before the last restart does not count as lost, because an operator may have
    /// disabled it. The exception is a login that worked, and then failed only one probe. That probe may have reached
    /// the restarted server before the agent noticed the restart.
    pub(super) fn note_rejected(&mut self, tenant: &TenantId, starts: u32, why: Rejection) {
        let last = self.last.get(tenant).copied();
        let is_lost = match last {
            None => why == Rejection::WrongPassword,
            Some((then, times)) => then != starts && times < FAILURES_MIN,
        };
        let times = match is_lost {
            true => FAILURES_MIN,
            false => last.map_or(FAILURES_MIN, |(_, times)| times.saturating_add(1)),
        };
        self.last.insert(tenant.clone(), (starts, times));
        if is_lost {
            self.broken.insert(tenant.clone(), BrokenLogin::Lost);
        } else if why == Rejection::WrongPassword {
            self.broken.entry(tenant.clone()).or_insert(BrokenLogin::Changed);
        }
    }

    /// The logins that are rejected and have not been set again since.
    pub(super) fn broken(&self) -> &BTreeMap<TenantId, BrokenLogin> {
        &self.broken
    }

    pub(super) fn note_set_again(&mut self, tenant: &TenantId) {
        self.broken.remove(tenant);
    }

    pub(super) fn keep_only(&mut self, known: &BTreeSet<TenantId>) {
        self.last.retain(|tenant, _| known.contains(tenant));
        self.broken.retain(|tenant, _| known.contains(tenant));
    }
}

#[cfg(test)]
mod tests {
    use BrokenLogin::{Changed, Lost};
    use Rejection::{Disabled, WrongPassword};

    use super::*;

    #[test]
    fn only_a_login_that_worked_before_a_restart_counts_as_lost() {
        let (wrong, off) = (Some(WrongPassword), Some(Disabled));
        for (probes, expected) in [
            (vec![(1, wrong)], Some(Lost)),
            (vec![(1, off), (2, off)], None),
            (vec![(1, None), (1, wrong)], Some(Changed)),
            (vec![(1, None), (2, wrong), (2, wrong)], Some(Lost)),
            (vec![(1, None), (2, off)], Some(Lost)),
            (vec![(1, None), (1, wrong), (2, wrong)], Some(Lost)),
            (vec![(1, None), (1, off), (1, off), (2, off)], None),
            (vec![(1, None), (2, wrong), (2, None)], None),
        ] {
            let (mut rejections, id) = (Rejections::default(), TenantId::from_random(1));
            for (starts, rejection) in &probes {
                match rejection {
                    None => rejections.note_accepted(&id, *starts),
                    Some(why) => rejections.note_rejected(&id, *starts, *why),
                }
            }
            assert_eq!(rejections.broken().get(&id).copied(), expected, "{probes:?}");
        }
    }
}
