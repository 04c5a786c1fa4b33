//! Runs every scenario of `src/scenarios` on real processes.

use anyhow::Result;
use reeve_chaos::scenarios;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_majority_then_all() -> Result<()> {
    scenarios::crash::kill_majority_then_all::play().await
}
