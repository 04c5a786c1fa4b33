//! Decides whether a store may use S3's server-side encryption. Every writer must be able to send the header.

use super::{S3, Store, copy};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;

/// The capability that an agent reports if it sends the encryption header. An older agent would omit the header.
pub const CAPABILITY: &str = "store_encryption";

const NO_SSE_S3_FOR_WAL: &str = "pgBackRest cannot send the header for SSE-S3; use --sse-kms-key-id, or rely on the \
     bucket's default encryption, or archive no WAL with --pitr-days 0";

impl S3 {
    /// Whether uploads carry a header that asks for server-side encryption.
    pub fn is_encrypted(&self) -> bool {
        self.sse_s3 || !self.sse_kms_key_id.is_empty()
    }
}

/// Checks a store that is being added or changed.
pub(super) fn validate(state: &State, store: &Store) -> Result<(), Refusal> {
    // A copy has the point-in-time window of its original, so the copy gets WAL too.
    let mut with_copy = [store].into_iter().chain(copy::copy_of(state, &store.name));
    if store.pitr_days > 0
        && let Some(unfit) = with_copy.find(|one| one.s3.as_ref().is_some_and(|s3| s3.sse_s3))
    {
        let why = format!("store {} would get WAL, but {NO_SSE_S3_FOR_WAL}", unfit.name);
        return Err(Refusal::field("pitr_days", why));
    }
    if !store.s3.as_ref().is_some_and(S3::is_encrypted) {
        return Ok(());
    }
    // Look at every region, because a tenant may be backed up into a store of any region that the tenant allows. An
    // agent that has never connected has announced no steps.
    let mut members = state.groups.values().filter(|group| !group.fenced).flat_map(|group| &group.members);
    match members.find(|member| !member.facts.steps.is_empty() && !member.facts.steps.contains(CAPABILITY)) {
        Some(old) => Err(Refusal::AgentTooOld { agent: old.name.clone(), step: CAPABILITY.to_owned() }),
        None => Ok(()),
    }
}

/// The settings that `reeve recover` records for `store`, which the operator found at `url`. If `given` names no
/// encryption, the bucket keeps the encryption that the registry's backup records for it.
pub fn recovered(state: &State, store: &Store, url: &str, mut given: S3) -> Result<S3, String> {
    let at_url = state.backup_stores.values().filter(|known| known.url == url);
    let known = at_url.filter_map(|known| known.s3.as_ref()).find(|known| known.endpoint == given.endpoint);
    if let Some(known) = known.filter(|_| !given.is_encrypted()) {
        given.sse_s3 = known.sse_s3;
        given.sse_kms_key_id.clone_from(&known.sse_kms_key_id);
    }
    if given.sse_s3 && store.pitr_days > 0 {
        return Err(format!(
            "store {} gets WAL, but pgBackRest cannot send the header for SSE-S3",
            store.name
        ));
    }
    Ok(given)
}
