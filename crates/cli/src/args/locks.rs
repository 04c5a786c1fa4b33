//! `--lock-timeout` and `--retry-for`: how long a migration or a maintenance statement waits for locks.

use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_convert::time;

use crate::session::duration;

#[derive(Clone, Copy, Debug, Args)]
pub struct LockArgs {
    /// How long each attempt waits for a lock [default: 500ms].
    ///
    /// A waiting attempt blocks the tenant's queries for at most this long.
    #[arg(long, value_parser = duration, value_name = "TIME")]
    lock_timeout: Option<Duration>,
    /// How long to keep trying for locks before giving up [default: 10m]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    retry_for: Option<Duration>,
}

impl LockArgs {
    pub fn wire(self) -> Option<v1::LockLimits> {
        Some(v1::LockLimits {
            lock_timeout: self.lock_timeout.map(time::duration),
            retry_for: self.retry_for.map(time::duration),
        })
    }
}
