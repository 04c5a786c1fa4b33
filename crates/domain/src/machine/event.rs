//! Watch events. All events of one change share its revision and are never split.

use serde::{Deserialize, Serialize};

use crate::ids::{OperationId, TenantId};
use crate::tenant::resolve::Resolution;
use crate::values::Name;

/// One thing that changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Event {
    /// A tenant's new resolution.
    Resolves(Box<Resolution>),
    /// A tenant does not resolve any more.
    Gone(TenantId),
    Operation(OperationId),
    Group(Name),
    /// A principal's rights changed, so open streams are authorized again.
    Access(String),
    Node,
}
