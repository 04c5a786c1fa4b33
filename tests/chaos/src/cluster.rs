//! Builds the small, fast fleet that the chaos tests run against.

use std::path::{Path, PathBuf};

use anyhow::Result;
use reeve_local::{Builder, Fleet, RestartPolicy};

/// The schema channel of every tenant here.
pub const CHANNEL: &str = "notes";
pub const REGIONS: [&str; 2] = ["vn", "eu"];

/// The folder with the migrations of `CHANNEL`.
pub fn schema() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("schema")
}

/// Describes a fleet with three nodes and two regions. Agents are restarted when they die.
pub fn builder() -> Builder {
    // Sets up logging. Only the first call in a process has an effect.
    let filter = std::env::var("REEVE_LOG").unwrap_or_else(|_| "warn".to_owned());
    tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init().ok();
    Fleet::builder()
        .cluster("chaos")
        .regions(REGIONS)
        .schema(CHANNEL, schema())
        .restart(RestartPolicy::Agents)
}

/// Starts the fleet that `builder` describes.
pub async fn start() -> Result<Fleet> {
    builder().start().await
}
