//! Fetches the passwords for a connection file, and acknowledges their versions to the registry. Acknowledging version
//! N of a tenant's credential means that the versions before N are no longer in use.
//!
//! Until a tenant's new password has been fetched, the file keeps the previous one, which still works.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_client::grpc::Api;
use reeve_client::v1::{self, ErrorReason};
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

/// The maximum number of concurrent requests.
const AT_ONCE: usize = 16;
const RELEASE_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The most recently fetched password of each tenant.
pub struct Passwords {
    /// The id by which the registry knows this connection file. The id stays the same when the process restarts.
    instance: String,
    held: BTreeMap<String, CachedPassword>,
    written: BTreeMap<String, WrittenVersion>,
    /// The newest version fetched for each tenant, including tenants that have since left the file.
    fetched: BTreeMap<String, u64>,
}

/// A password, and the tenant's resolution (address, role and credential version) that it belongs to.
struct CachedPassword {
    of: v1::Resolution,
    password: Zeroizing<String>,
}

/// A credential version that was written to the file.
struct WrittenVersion {
    version: u64,
    /// After this time, connections are assumed to have stopped using older versions. `None` until the file's reader,
    /// such as PgBouncer, has reloaded the file.
    drained: Option<Instant>,
    is_acknowledged: bool,
}

impl Passwords {
    pub fn of(instance: String) -> Passwords {
        Passwords { instance, held: BTreeMap::new(), written: BTreeMap::new(), fetched: BTreeMap::new() }
    }

    /// Returns the given resolution and its password. If that password has not been fetched yet, returns the tenant's
    /// previous resolution and password instead.
    pub fn fitting<'a>(&'a self, of: &'a v1::Resolution) -> Option<(&'a v1::Resolution, &'a str)> {
        let held = self.held.get(&of.tenant_id)?;
        let fitting = if held.fits(of) { of } else { &held.of };
        Some((fitting, held.password.as_str()))
    }

    /// Fetches the missing passwords. A tenant is skipped if its resolution in `serving` turns out to be outdated,
    /// because the caller's watch will deliver a new resolution. If a request fails, the other requests still finish,
    /// and then the first error is returned.
    pub async fn fetch(
        &mut self,
        api: &Api,
        caller: &dyn Caller,
        serving: &[&v1::Resolution],
    ) -> Result<(), Failure> {
        self.held.retain(|tenant, _| serving.iter().any(|of| of.tenant_id == *tenant));
        self.written.retain(|tenant, _| self.held.contains_key(tenant));
        let mut asking = Vec::new();
        for of in serving {
            match self.held.get_mut(&of.tenant_id) {
                Some(held) if held.fits(of) => held.of = (*of).clone(),
                _ => asking.push(ask(api, caller, &self.instance, of)),
            }
        }
        let mut answers = stream::iter(asking).buffer_unordered(AT_ONCE);
        let (mut fetched, mut failed) = (Vec::new(), None);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(held) => fetched.extend(held),
                Err(failure) => failed = failed.or(Some(failure)),
            }
        }
        drop(answers);
        self.fetched
            .extend(fetched.iter().map(|(tenant, held)| (tenant.clone(), held.of.credential_version)));
        self.held.extend(fetched);
        failed.map_or(Ok(()), Err)
    }

    /// Records that the file now holds these tenants' passwords.
    pub fn written(&mut self, serving: &[&v1::Resolution]) {
        for of in serving {
            let Some(version) = self.fitting(of).map(|(of, _)| of.credential_version) else {
                continue;
            };
            let known = self.written.get(&of.tenant_id);
            if known.is_none_or(|known| known.version != version) {
                let written = WrittenVersion { version, drained: None, is_acknowledged: false };
                self.written.insert(of.tenant_id.clone(), written);
            }
        }
    }

    /// Records `drained` as the time when connections will have stopped using the old passwords. Applies only to
    /// tenants whose new entry has been loaded by the file's reader. `is_current` checks that, given a tenant's slug.
    pub fn settled(&mut self, drained: Instant, is_current: impl Fn(&str) -> bool) {
        for (tenant, written) in &mut self.written {
            if written.drained.is_none()
                && self.held.get(tenant).is_some_and(|held| is_current(&held.of.slug))
            {
                written.drained = Some(drained);
            }
        }
    }

    /// Reports to the registry that the file's passwords are no longer in use. Acknowledging version N means that all
    /// versions before N are unused. So for each tenant, this method acknowledges the newest fetched version plus one.
    ///
    /// Errors are ignored. Without the acknowledgement, the next password rotation just waits until its grace period
    /// expires.
    pub async fn release(&self, api: &Api, caller: &dyn Caller) {
        let calls = stream::iter(&self.fetched).map(async |(tenant, version)| {
            let request = v1::AcknowledgeCredentialRequest {
                tenant_id: tenant.clone(),
                version: version + 1,
                instance: self.instance.clone(),
            };
            api.resolver().acknowledge_credential(caller.ask(request)).await
        });
        let mut answers = calls.buffer_unordered(AT_ONCE);
        while let Ok(Some(_)) = timeout(RELEASE_SILENCE_MAX, answers.next()).await {}
    }

    /// Acknowledges each written version whose `drained` time has passed. This reports to the registry that the older
    /// versions are no longer in use.
    pub async fn acknowledge(&mut self, api: &Api, caller: &dyn Caller, now: Instant) -> Result<(), Failure> {
        let is_due = |written: &WrittenVersion| {
            !written.is_acknowledged && written.drained.is_some_and(|at| at <= now)
        };
        for (tenant, written) in self.written.iter_mut().filter(|(_, written)| is_due(written)) {
            let request = v1::AcknowledgeCredentialRequest {
                tenant_id: tenant.clone(),
                version: written.version,
                instance: self.instance.clone(),
            };
            match api.resolver().acknowledge_credential(caller.ask(request)).await {
                Err(status) if Failure::from(status.clone()).exit == Exit::Unavailable => {
                    return Err(status.into());
                }
                // Do not retry other errors. They are permanent, for example because the tenant is gone.
                _ => written.is_acknowledged = true,
            }
        }
        Ok(())
    }
}

impl CachedPassword {
    fn fits(&self, of: &v1::Resolution) -> bool {
        (self.of.credential_version, &self.of.role) == (of.credential_version, &of.role)
    }
}

/// Fetches one password. Returns `None` if the given resolution is outdated, because the tenant's credential or state
/// has changed.
async fn ask(
    api: &Api,
    caller: &dyn Caller,
    instance: &str,
    of: &v1::Resolution,
) -> Result<Option<(String, CachedPassword)>, Failure> {
    let request = v1::GetCredentialRequest {
        tenant_id: of.tenant_id.clone(),
        version: of.credential_version,
        slot: String::new(),
        instance: instance.to_owned(),
    };
    match api.resolver().get_credential(caller.ask(request)).await {
        Ok(answer) => {
            let given = answer.into_inner();
            let is_it = given.version == of.credential_version && given.role == of.role;
            let held = CachedPassword { of: of.clone(), password: Zeroizing::new(given.password) };
            Ok(is_it.then(|| (of.tenant_id.clone(), held)))
        }
        Err(status) => {
            let failure = Failure::from(status);
            let passed_by = [ErrorReason::Fenced, ErrorReason::TenantNotFound, ErrorReason::TenantNotServing];
            match failure.reason.is_some_and(|reason| passed_by.contains(&reason)) {
                true => Ok(None),
                false => Err(failure.doing(format!("could not get the password of {}", of.slug))),
            }
        }
    }
}
