//! Answers a dry run's questions: which profiles do these tenants have, and what of them would this server not take?

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use reeve_database::online::server_settings;
use reeve_database::{Error, Server, profile};
use reeve_domain::TenantId;
use reeve_domain::tenant::profile::Profile;
use reeve_proto::v1::{MemberActivity, ProfileAnswer, ProfileQuestion, SharedProfile};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::hosting::Hosting;

/// The registry waits four seconds for the answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const PROFILES_BYTES_MAX: usize = 256 << 10;

/// Limits how many databases all questions together read at once.
static SESSIONS: Semaphore = Semaphore::const_new(4);

/// The answer leaves out each tenant whose check failed or did not finish in time.
pub(super) async fn answer(hosting: Hosting, question: ProfileQuestion) -> MemberActivity {
    let (server, deadline) = (hosting.server(), Instant::now() + ANSWER_WITHIN);
    let tenants: Vec<TenantId> =
        question.tenant_ids.iter().filter_map(|id| TenantId::parse(id).ok()).collect();
    let mut profiles = Vec::new();
    if question.in_place {
        for tenant in &tenants {
            profiles.extend(until(deadline, check_in_place(server, tenant)).await);
        }
    } else if !tenants.is_empty() {
        profiles = read_all(server, &tenants, deadline).await;
    }
    for shared in question.profiles {
        profiles.extend(until(deadline, check(server, shared)).await.flatten());
    }
    MemberActivity { profiles: Some(ProfileAnswer { profiles }), ..Default::default() }
}

async fn until<T>(deadline: Instant, work: impl Future<Output = Result<T, Error>>) -> Option<T> {
    let result = timeout_at(deadline, Box::pin(work)).await.ok()?;
    result.inspect_err(|error| debug!(%error, "cannot check a profile")).ok()
}

async fn read_all(server: &Server, tenants: &[TenantId], deadline: Instant) -> Vec<SharedProfile> {
    // The admin account's values stand in for each tenant's, because a dry run must not admit the dump role.
    let Some(mut inherited) = until(deadline, server_settings::read(server)).await else {
        return Vec::new();
    };
    let Some(custom) = until(deadline, profile::custom::without_values(server)).await else {
        return Vec::new();
    };
    inherited.extend(custom);
    let mut reads = Vec::new();
    for tenant in tenants {
        reads.push(until(deadline, read(server, tenant)));
    }
    let (mut alike, mut bytes) = (BTreeMap::<Vec<u8>, Vec<String>>::new(), 0);
    for (tenant, profile) in tenants.iter().zip(join_all(reads).await) {
        let Some(mut profile) = profile else {
            continue;
        };
        let unset = inherited.clone().into_iter().filter(|(name, _)| profile.own(name).is_none()).collect();
        profile.inherited = unset;
        let json = serde_json::to_vec(&for_another_server(profile)).unwrap_or_default();
        if !alike.contains_key(&json) {
            if bytes + json.len() > PROFILES_BYTES_MAX {
                continue;
            }
            bytes += json.len();
        }
        alike.entry(json).or_default().push(tenant.to_string());
    }
    let shared = |(profile, tenant_ids)| SharedProfile { tenant_ids, profile, obstacles: Vec::new() };
    alike.into_iter().map(shared).collect()
}

async fn read(server: &Server, tenant: &TenantId) -> Result<Profile, Error> {
    let _permit = SESSIONS.acquire().await;
    profile::read_own(server, tenant, &server.database(tenant)).await
}

/// Removes what may be a secret, and what makes the profiles of similar tenants differ.
fn for_another_server(mut profile: Profile) -> Profile {
    (profile.comment, profile.connection_limit, profile.extras.origin) = (None, 0, None);
    profile.settings.retain(|one| one.role.is_none());
    profile.settings.iter_mut().filter(|one| !one.is_unprivileged).for_each(|one| one.value.clear());
    profile
}

async fn check_in_place(server: &Server, tenant: &TenantId) -> Result<SharedProfile, Error> {
    let obstacles = profile::obstacles(server, tenant, &read(server, tenant).await?).await?;
    Ok(SharedProfile { tenant_ids: vec![tenant.to_string()], profile: Vec::new(), obstacles })
}

async fn check(server: &Server, shared: SharedProfile) -> Result<Option<SharedProfile>, Error> {
    let Ok(profile) = serde_json::from_slice::<Profile>(&shared.profile) else {
        return Ok(None);
    };
    // The new database is not an adopted one, even if it is a copy of an adopted database on this server.
    let mut obstacles = profile::obstacles(server, &server.shadow_id(), &profile).await?;
    obstacles.extend(profile.zone_obstacle());
    Ok(Some(SharedProfile { tenant_ids: shared.tenant_ids, profile: Vec::new(), obstacles }))
}
