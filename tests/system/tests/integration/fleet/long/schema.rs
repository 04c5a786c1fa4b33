//! The largest pushes survive snapshots, a restart and a backup.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};

use crate::fixtures::admin::Admin;
use crate::fleet::schema::expect;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns `size` bytes of SQL, mostly a random comment that gzip can hardly shrink.
fn noise(size: usize) -> Vec<u8> {
    let mut bytes = b"SELECT 1;\n--".to_vec();
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    while bytes.len() < size {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_le_bytes().map(|byte| b' ' + byte % 95));
    }
    bytes.truncate(size);
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_pushes_survive_snapshots_a_restart_and_a_backup() -> Result<()> {
    let fleet = Fleet::builder().regions(["vn"]);
    let fleet = fleet.node_settings(toml::from_str("[raft]\nsnapshot_entries = 40\ntrailing_entries = 5")?);
    let fleet = fleet.start().await?;
    let admin = Admin::of(&fleet)?;
    let (many, large) = (tempfile::tempdir()?, tempfile::tempdir()?);
    for number in 1..=reeve_schema::limits::FILES_MAX {
        let name =
            format!("V{number}__add_a_column_to_the_table_of_laboratory_results_and_an_index_on_it.sql");
        fs::write(many.path().join(name), format!("SELECT {number};\n"))?;
    }
    let sql = noise(reeve_schema::limits::FILE_BYTES_MAX as usize);
    fs::write(large.path().join("V1__large.sql"), &sql)?;

    // This node misses the pushes, and has to catch up from a snapshot.
    let leader = fleet.leader().await?.id();
    let lagging = fleet.node(leader % 3 + 1)?;
    lagging.stop().await?;
    expect(&admin, &format!("schema push many {}", many.path().display()), 0, "5000 versions")?;
    expect(&admin, &format!("schema push large {}", large.path().display()), 0, "pushed large")?;
    lagging.start()?;
    let has_both = async |node: &reeve_local::Node| {
        let listed = node.api().schemas().list_schemas(reeve_client::v1::ListSchemasRequest::default()).await;
        let pushed = listed.ok()?.into_inner().schemas.into_iter().filter(|schema| schema.pushed);
        (pushed.count() == 2).then_some(())
    };
    until("the node to catch up", TIMEOUT, async || Ok(has_both(lagging).await)).await?;

    for node in fleet.nodes() {
        node.stop().await?;
    }
    for node in fleet.nodes() {
        node.start()?;
    }
    for node in fleet.nodes() {
        until("the node to restart", TIMEOUT, async || Ok(has_both(node).await)).await?;
    }
    ensure!(admin.run("schema show large 1")?.stdout == sql, "the stored file differs from the pushed file");
    expect(&admin, "schema show many 5000", 0, "SELECT 5000;")?;

    let backup = large.path().join("registry.snapshot");
    admin.json(&format!("cluster snapshot save {}", backup.display()), 0)?;
    ensure!(fs::metadata(&backup)?.len() > 50 << 20, "the backup is too small to hold the pushed files");
    admin.json(&format!("cluster snapshot verify {}", backup.display()), 0)?;
    fleet.shutdown().await
}
