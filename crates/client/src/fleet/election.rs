//! Makes `Fleet::resolve` wait while the tenant's group elects a new primary, or while the tenant switches to another
//! group.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::Fleet;
use crate::stats::counters::Source;
use crate::{Error, Resolution, Selector};

/// The state in [`Error::NotServing`] during an election.
pub(crate) const CHANGING_PRIMARY: &str = "its group is changing its primary";
/// The state in [`Error::NotServing`] while an online move switches the tenant to another group.
pub(crate) const SWITCHING: &str = "it is switching to another group";

/// The interval between two checks of the cache. The registry's watch stream updates the cache in the background.
const CACHE_POLL: Duration = Duration::from_millis(10);
/// The interval between two calls to the registry, if the cache has no current entry.
const REGISTRY_POLL: Duration = Duration::from_millis(200);

type SourcedResolution = (Source, Result<Arc<Resolution>, Error>);

pub(super) fn is_under_way<T>(found: &Result<T, Error>) -> bool {
    matches!(found, Err(Error::NotServing { state, .. }) if state == CHANGING_PRIMARY || state == SWITCHING)
}

fn is_switching<T>(found: &Result<T, Error>) -> bool {
    matches!(found, Err(Error::NotServing { state, .. }) if state == SWITCHING)
}

impl Fleet {
    /// Keeps resolving the tenant until the election or the switch is over, or until the deadline passes.
    pub(super) async fn wait_for_primary(
        &self,
        selector: &Selector,
        mut found: SourcedResolution,
    ) -> SourcedResolution {
        let mut deadline = self.deadline();
        while is_under_way(&found.1) && deadline.may_wait(is_switching(&found.1), Instant::now()) {
            let is_cached = matches!(found.0, Source::Memory);
            sleep(if is_cached { CACHE_POLL } else { REGISTRY_POLL }).await;
            found = match self.remembered(selector) {
                Some(settled) => (Source::Memory, settled),
                None => self.find(selector).await,
            };
        }
        found
    }
}
