//! The events that watchers receive. All events of one change have the same revision, and are delivered together.

use serde::{Deserialize, Serialize};

use crate::ids::{OperationId, TenantId};
use crate::tenant::resolve::Resolution;
use crate::values::Name;

/// One thing that changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Event {
    /// A tenant's resolution (the data that clients need to connect to it) has changed.
    Resolves(Box<Resolution>),
    /// A tenant no longer exists, so clients cannot resolve it.
    Gone(TenantId),
    Operation(OperationId),
    Group(Name),
    /// A principal's rights changed, so its open streams must be authorized again.
    Access(String),
    Node,
}
