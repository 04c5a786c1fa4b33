//! Builds a write's idempotency key from the caller's request id and a hash of the request.

use reeve_convert::BadField;
use reeve_domain::machine::request::{Key, REMEMBER_MS};
use reeve_domain::{RequestId, Stamp, digest};
use reeve_proto::{CanonicalRequest, Rpc};
use uuid::Uuid;

/// The maximum age of a request id that contains a timestamp. Responses are kept for a day. This limit is one hour
/// shorter, because the timestamp comes from the caller's clock, which may be an hour off.
const AGE_MAX_MS: u64 = REMEMBER_MS - 3_600_000;

/// Builds the key under which a write's response is stored. Every write needs a key.
///
/// A request id is rejected if its timestamp is too old. The request may have run already, and its stored response may
/// have expired. Accepting the id could then run the request twice.
pub(crate) fn key<R: CanonicalRequest>(rpc: Rpc, request: &R, now: Stamp) -> Result<Key, BadField> {
    let id = RequestId::parse(request.request_id()).map_err(|error| BadField::new("request_id", error))?;
    if made(&id).is_some_and(|made| now.millis_since(made) > AGE_MAX_MS) {
        let why = "is more than 23 h old, and responses are kept for a day; check whether the request took \
             effect, then use a new id";
        return Err(BadField::new("request_id", why));
    }
    let mut ordered = request.clone();
    *ordered.validate_only() = false;
    ordered.etag().map(String::clear);
    let unordered = ordered.take_unordered();
    let bytes = ordered.encode_to_vec();
    let length = (bytes.len() as u64).to_be_bytes();
    let rest = digest::of(&unordered);
    let hash = digest::of_bytes(&[rpc.path().as_bytes(), &[0], &length, &bytes, &rest]);
    Ok(Key { id, hash })
}

/// The id's timestamp, if it is a UUID that has one (version 7).
fn made(id: &RequestId) -> Option<Stamp> {
    let (seconds, nanos) = Uuid::try_parse(id.as_str()).ok()?.get_timestamp()?.to_unix();
    Some(Stamp(seconds.saturating_mul(1_000) + u64::from(nanos / 1_000_000)))
}

#[cfg(test)]
mod tests {
    use reeve_proto::v1;

    use super::*;

    const NOW: Stamp = Stamp(1_790_000_000_000);

    fn request(labels: &[(&str, &str)]) -> v1::CreateTenantRequest {
        v1::CreateTenantRequest {
            request_id: "r1".into(),
            slug: "cho-ray".into(),
            labels: labels.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn the_hash_covers_the_content_but_not_the_order_of_labels() {
        let key = |r: &v1::CreateTenantRequest| key(Rpc::TenantCreateTenant, r, NOW).unwrap().hash;
        let labels = [("a", "1"), ("b", "2"), ("c", "3"), ("d", "4"), ("e", "5")];
        let backwards: Vec<_> = labels.iter().rev().copied().collect();
        assert_eq!(key(&request(&labels)), key(&request(&backwards)));
        assert_ne!(key(&request(&labels)), key(&request(&labels[..4])));
        let mut tried = request(&labels);
        tried.validate_only = true;
        assert_eq!(key(&request(&labels)), key(&tried));
        let mut other = request(&labels);
        other.slug = "bach-mai".into();
        assert_ne!(key(&request(&labels)), key(&other));
    }

    #[test]
    fn the_hash_covers_the_database_settings_but_not_their_order() {
        let hash = |value: &str| {
            let database_settings = ('a'..='z').map(|name| (name.to_string(), value.to_owned())).collect();
            let tenant = Some(v1::Tenant { database_settings, ..Default::default() });
            let request = v1::UpdateTenantRequest { request_id: "r1".into(), tenant, ..Default::default() };
            key(Rpc::TenantUpdateTenant, &request, NOW).unwrap().hash
        };
        let (first, again) = (hash("on"), hash("on"));
        assert_eq!(first, again);
        assert_ne!(first, hash("off"));
    }

    #[test]
    fn different_rpcs_with_the_same_request_id_have_different_hashes() {
        let suspend =
            v1::SuspendTenantRequest { request_id: "r1".into(), tenant: "t".into(), ..Default::default() };
        let resume =
            v1::ResumeTenantRequest { request_id: "r1".into(), tenant: "t".into(), ..Default::default() };
        let one = key(Rpc::TenantSuspendTenant, &suspend, NOW).unwrap();
        let two = key(Rpc::TenantResumeTenant, &resume, NOW).unwrap();
        assert_eq!(one.id, two.id);
        assert_ne!(one.hash, two.hash);
    }

    #[test]
    fn the_hash_ignores_the_etag() {
        let suspend = |etag: &str| v1::SuspendTenantRequest {
            request_id: "r1".into(),
            tenant: "t".into(),
            etag: etag.into(),
            ..Default::default()
        };
        let update = |etag: &str| v1::UpdateTenantRequest {
            request_id: "r1".into(),
            tenant: Some(v1::Tenant { etag: etag.into(), ..Default::default() }),
            ..Default::default()
        };
        let key_of = |etag| key(Rpc::TenantSuspendTenant, &suspend(etag), NOW).unwrap();
        assert_eq!(key_of("t.1").hash, key_of("t.2").hash);
        let key_of = |etag| key(Rpc::TenantUpdateTenant, &update(etag), NOW).unwrap();
        assert_eq!(key_of("t.1").hash, key_of("t.2").hash);
    }

    #[test]
    fn a_missing_request_id_is_reported_as_a_bad_field() {
        let mut nameless = request(&[]);
        nameless.request_id.clear();
        assert_eq!(key(Rpc::TenantCreateTenant, &nameless, NOW).unwrap_err().field, "request_id");
    }

    #[test]
    fn an_id_whose_timestamp_is_too_old_is_refused() {
        let check_id = |id: String| {
            let request = v1::CreateTenantRequest { request_id: id, ..request(&[]) };
            key(Rpc::TenantCreateTenant, &request, NOW)
        };
        let made = |age_ms: u64| {
            let made = NOW.0 - age_ms;
            let at =
                uuid::Timestamp::from_unix(uuid::NoContext, made / 1_000, (made % 1_000) as u32 * 1_000_000);
            Uuid::new_v7(at)
        };
        assert!(check_id(made(AGE_MAX_MS).to_string()).is_ok());
        for old in [made(AGE_MAX_MS + 1), made(NOW.0)] {
            let refused = check_id(old.to_string()).unwrap_err();
            assert_eq!(refused.field, "request_id");
            assert!(check_id(old.simple().to_string().to_uppercase()).is_err(), "refused in any UUID format");
        }
        // An id is accepted if its timestamp is slightly in the future, or if it has no timestamp.
        let ahead = uuid::Timestamp::from_unix(uuid::NoContext, NOW.0 / 1_000 + 3_600, 0);
        assert!(check_id(Uuid::new_v7(ahead).to_string()).is_ok());
        assert!(check_id(Uuid::new_v4().to_string()).is_ok());
        assert!(check_id("order-17".into()).is_ok());
    }
}
