//! Tests of restoring a State into a new cluster.

pub(crate) mod agent_records;
pub(crate) mod snapshot;
