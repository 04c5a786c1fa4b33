//! Scrapes a node's Prometheus metrics.

use anyhow::{Context, Result};
use reeve_local::{Node, http};

/// The value of the first line that begins with this name.
pub async fn metric(node: &Node, name: &str) -> Result<String> {
    let page = http::get(node.http(), "/metrics").await?;
    let line = page.lines().find(|line| line.starts_with(name));
    let value = line.and_then(|line| line.rsplit_once(' '));
    Ok(value.with_context(|| format!("node {} shows no {name}", node.id()))?.1.to_owned())
}
