//! Generates the request ids that make a mutating call safe to retry.

/// A new `request_id` for a write. Reuse it for every retry of that write.
pub fn request_id() -> String {
    uuid::Uuid::now_v7().to_string()
}
