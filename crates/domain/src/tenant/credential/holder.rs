//! Tracks which client processes hold a tenant's password. A rotation waits only for these processes.
//!
//! A process becomes a holder of a password version when it receives that version. It remains a holder until it
//! acknowledges that it has stopped using the version, or until the version's login is retired. An acknowledgement
//! counts only for versions that the process has received.

use serde::{Deserialize, Serialize};

use crate::ids::{Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::credential::{Slot, readers};

/// The maximum number of holders that are kept for one tenant. At this limit, a new holder evicts the holder that read
/// the password least recently. If the new holder's principal has reached [`HOLDERS_PER_PRINCIPAL_MAX`], one of that
/// principal's own holders is evicted instead. So one principal cannot evict all other principals' holders.
pub const HOLDERS_MAX: usize = 1_024;
pub const HOLDERS_PER_PRINCIPAL_MAX: usize = 256;
/// The maximum length of a process's name.
pub const INSTANCE_BYTES_MAX: usize = 64;

/// One process, and the range of credential versions that its connections may be using.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CredentialHolder {
    pub principal: String,
    /// The name of the principal's process. Empty if the client does not send a name.
    pub instance: String,
    pub oldest: u64,
    pub newest: u64,
    /// When the process last read the credential.
    pub read: Stamp,
}

impl std::fmt::Display for CredentialHolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Strip the `spiffe://CLUSTER/` prefix.
        let principal = self.principal.splitn(4, '/').last().unwrap_or_default();
        match self.instance.as_str() {
            "" => write!(f, "{principal}"),
            instance => write!(f, "{principal} ({instance})"),
        }
    }
}

/// Records that a service is about to receive the current password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CredentialRead {
    pub tenant: TenantId,
    pub slot: Slot,
    pub version: u64,
    pub instance: String,
}

/// Records the process as a holder of the current password.
pub fn read(state: &mut State, at: Stamp, actor: &str, command: &CredentialRead) -> Result<Change, Refusal> {
    check_instance(&command.instance)?;
    let credential = &state.tenant(&command.tenant)?.credential;
    if (command.slot, command.version) != (credential.active, credential.version) {
        // The version that the caller is about to receive is not the current version.
        return Err(Refusal::Fenced(format!(
            "credential version {} in slot {} is asked for; {} in slot {} is in force",
            command.version,
            command.slot.letter(),
            credential.version,
            credential.active.letter()
        )));
    }
    let mut holders = state.holders.get(&command.tenant).cloned().unwrap_or_default();
    match holders.iter_mut().find(|h| is(h, actor, &command.instance)) {
        Some(known) => {
            known.newest = command.version;
            known.read = at;
        }
        None => {
            let own = holders.iter().filter(|h| h.principal == actor).count();
            if own >= HOLDERS_PER_PRINCIPAL_MAX {
                forget_longest_ago(&mut holders, |h| h.principal == actor);
            } else if holders.len() >= HOLDERS_MAX {
                forget_longest_ago(&mut holders, |_| true);
            }
            holders.push(CredentialHolder {
                principal: actor.to_owned(),
                instance: command.instance.clone(),
                oldest: command.version,
                newest: command.version,
                read: at,
            });
        }
    }
    keep(state, &command.tenant, holders);
    readers::record(state, at, actor, command);
    Ok(Change::tenant(&command.tenant))
}

/// A process's confirmation that it has stopped using all versions of the password older than `version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acknowledge {
    pub tenant: TenantId,
    pub version: u64,
    pub instance: String,
}

/// Records an acknowledgement. It has no effect if it is a repeat, or if the process is not a known holder.
pub fn acknowledge(state: &mut State, actor: &str, command: &Acknowledge) -> Result<Change, Refusal> {
    check_instance(&command.instance)?;
    let current = state.tenant(&command.tenant)?.credential.version;
    // Allow the current version plus one. A process sends that value when it has stopped using every version.
    if command.version > current + 1 {
        return Err(Refusal::field(
            "version",
            format!("{} was never published; {current} is in force", command.version),
        ));
    }
    let mut holders = state.holders.get(&command.tenant).cloned().unwrap_or_default();
    let Some(known) = holders.iter_mut().find(|h| is(h, actor, &command.instance)) else {
        return Ok(Change::none());
    };
    if known.oldest >= command.version {
        return Ok(Change::none());
    }
    known.oldest = command.version;
    keep(state, &command.tenant, holders);
    Ok(Change::tenant(&command.tenant))
}

/// The holders that may still be connected with a password older than `version`. Revoked principals are excluded.
pub fn behind<'a>(
    state: &'a State,
    tenant: &TenantId,
    version: u64,
) -> impl Iterator<Item = &'a CredentialHolder> {
    let has_rights = |holding: &&CredentialHolder| {
        let known = state.principals.get(&holding.principal);
        known.is_some_and(|principal| !principal.revoked)
    };
    let holders = state.holders.get(tenant).into_iter().flatten();
    holders.filter(move |h| h.oldest < version).filter(has_rights)
}

/// Whether every known holder has stopped using all passwords older than `version`.
pub fn settled(state: &State, tenant: &TenantId, version: u64) -> bool {
    behind(state, tenant, version).next().is_none()
}

/// Whether a credential may have unrecorded holders. A restored registry does not know which clients read a password
/// after its backup was taken. So the result is true for any credential that was published before the restore.
pub(crate) fn may_be_unknown(state: &State, published: Stamp) -> bool {
    state.cluster.holders_since.is_some_and(|since| published <= since)
}

/// Stops tracking the holders of passwords older than `version`, because those passwords no longer work.
pub(crate) fn forget_older(state: &mut State, tenant: &TenantId, version: u64) {
    let mut holders = state.holders.get(tenant).cloned().unwrap_or_default();
    for holding in &mut holders {
        holding.oldest = holding.oldest.max(version);
    }
    keep(state, tenant, holders);
}

fn keep(state: &mut State, tenant: &TenantId, mut holders: Vec<CredentialHolder>) {
    holders.retain(|holding| holding.oldest <= holding.newest);
    match holders.is_empty() {
        true => state.holders.remove(tenant),
        false => state.holders.insert(tenant.clone(), holders),
    };
}

fn forget_longest_ago(holders: &mut Vec<CredentialHolder>, among: impl Fn(&CredentialHolder) -> bool) {
    let those = (0..holders.len()).filter(|i| among(&holders[*i]));
    if let Some(longest_ago) = those.min_by_key(|i| holders[*i].read) {
        holders.remove(longest_ago);
    }
}

fn is(holding: &CredentialHolder, principal: &str, instance: &str) -> bool {
    holding.principal == principal && holding.instance == instance
}

fn check_instance(instance: &str) -> Result<(), Refusal> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    match instance.len() <= INSTANCE_BYTES_MAX && instance.bytes().all(plain) {
        true => Ok(()),
        false => Err(Refusal::field(
            "instance",
            format!("is at most {INSTANCE_BYTES_MAX} letters, digits, '-', '_' and '.'"),
        )),
    }
}
