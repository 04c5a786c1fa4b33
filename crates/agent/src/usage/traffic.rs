//! Records the transactions and sessions of tenants' databases, and answers the questions of rollouts about them.

use std::sync::Arc;

use reeve_convert::time::now;
use reeve_convert::{time, traffic as convert};
use reeve_database::usage::{QUERY_TIMEOUT, traffic};
use reeve_domain::monitoring::traffic::TrafficLog;
use reeve_domain::{Stamp, TenantId};
use reeve_proto::v1::{MemberActivity, MemberErrorCounts};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::hosting::Hosting;

/// The counts are incomplete if the last reading is older than this.
const BEHIND_MS: u64 = 15_000;

/// A handle to the record. The lock is held during a reading, so that readings are added in the order of their times.
#[derive(Clone, Default)]
pub(super) struct TrafficRecorder(Arc<Mutex<TrafficLog>>);

impl TrafficRecorder {
    /// Adds a reading of all databases.
    pub(super) async fn record(&self, hosting: &Hosting) -> Result<(), String> {
        let mut log = self.0.lock().await;
        let read = timeout(QUERY_TIMEOUT, traffic::read(hosting.server())).await;
        let read = read.map_err(|_| "PostgreSQL did not answer in time".to_owned())?;
        log.add(read.map_err(|error| error.to_string())?, now());
        Ok(())
    }

    /// Starts the record again. A spare agent calls this, because its record would have a gap.
    pub(super) async fn clear(&self) {
        *self.0.lock().await = TrafficLog::default();
    }

    /// Lists the tenants that have traffic. It takes a new reading, because an application may have just started.
    pub(super) async fn answer(&self, hosting: &Hosting) -> MemberActivity {
        if let Err(error) = self.record(hosting).await {
            return MemberActivity { error, ..Default::default() };
        }
        let tenants = self.0.lock().await.traffic();
        MemberActivity { traffic: Some(convert::tenants(&tenants)), ..Default::default() }
    }

    /// A tenant's transactions before and since `start`.
    pub(super) async fn counts(&self, tenant: &TenantId, start: Stamp) -> MemberErrorCounts {
        let log = self.0.lock().await;
        MemberErrorCounts {
            intervals: log.intervals(tenant, start).iter().map(convert::interval).collect(),
            start_time: log.started().map(time::timestamp),
            behind: log.age_ms(now()) > BEHIND_MS,
            ..Default::default()
        }
    }
}
