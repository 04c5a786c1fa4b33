//! Starts `reeve pool` in front of a fleet.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use reeve_local::Fleet;
use tokio::process::{Child, Command};

use super::Channel;
use crate::fixtures::reeve_program;

pub const POOL_PASSWORD: &str = "of-the-pool";

/// The pool enrolls itself, and keeps its identity in `folder`.
pub fn start_pool(app: &Channel<'_>, fleet: &Fleet, port: u16, folder: &Path) -> Result<Child> {
    let token = app.admin.json("enrollment-token create --name pool", 0)?;
    let pool = Command::new(reeve_program())
        .args(["pool", "--listen", &port.to_string(), "--set", "query_wait_timeout=3"])
        .env("REEVE_NODES", fleet.addresses().join(","))
        .env("REEVE_IDENTITY", folder.join("identity"))
        .env("REEVE_JOIN_TOKEN", token["token"].as_str().context("no token")?)
        .env("REEVE_POOL_PASSWORD", POOL_PASSWORD)
        .env_remove("REEVE_CONTEXT")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    Ok(pool?)
}
