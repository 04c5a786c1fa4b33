//! Generates the request ids that make a mutating call safe to retry.

/// A new `request_id` for a changing call. Keep it for as long as the call may have to be repeated.
pub fn request_id() -> String {
    uuid::Uuid::now_v7().to_string()
}
