//! The servers that a driver should try to find a tenant's primary.

use reeve_client::v1;

/// Seconds after which a driver gives up on one server and tries the next. Without it, a lost host costs minutes.
pub const CONNECT_TIMEOUT_S: &str = "3";

/// The primary, then every other member of its group.
pub fn primary_first<'a>(primary: &'a v1::Endpoint, resolution: &'a v1::Resolution) -> Vec<&'a v1::Endpoint> {
    let others = resolution.members.iter().filter(|member| *member != primary);
    std::iter::once(primary).chain(others).collect()
}
