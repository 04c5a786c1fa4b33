//! Prepares a write request for hashing. The hash is used to recognize a retry of the same request.
//!
//! Some fields must be left out or sorted before hashing, and [`CanonicalRequest`] gives access to them.
//!
//! The build script implements the trait for each request that has `request_id` and `validate_only`.

use std::collections::BTreeMap;

use prost::Message;

use crate::v1;

/// A request with a canonical encoding.
pub trait CanonicalRequest: Message + Clone {
    /// The id that the caller chose.
    fn request_id(&self) -> &str;

    /// The dry-run flag. A dry run and the real request count as the same request.
    fn validate_only(&mut self) -> &mut bool;

    /// The etag. It is not hashed, because a caller that retries after a lost response may send a newer etag.
    fn etag(&mut self) -> Option<&mut String> {
        None
    }

    /// Removes the fields whose encoding order varies, and returns them sorted.
    fn take_unordered(&mut self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
}

include!(concat!(env!("OUT_DIR"), "/canonical.rs"));

/// Implemented by hand, because this request's etag and maps are inside its `tenant` field.
impl CanonicalRequest for v1::UpdateTenantRequest {
    fn request_id(&self) -> &str {
        &self.request_id
    }

    fn etag(&mut self) -> Option<&mut String> {
        self.tenant.as_mut().map(|tenant| &mut tenant.etag)
    }

    fn validate_only(&mut self) -> &mut bool {
        &mut self.validate_only
    }

    fn take_unordered(&mut self) -> BTreeMap<String, String> {
        let Some(tenant) = &mut self.tenant else {
            return BTreeMap::new();
        };
        // No label's name begins with a line break.
        let settings = tenant.database_settings.drain().map(|(name, value)| (format!("\n{name}"), value));
        tenant.labels.drain().chain(settings).collect()
    }
}
