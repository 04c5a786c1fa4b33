//! Checks that this machine has the programs that WAL archiving needs.

use std::path::Path;

use reeve_database::Error;
use tokio::process::Command;

use super::config::check_version;
use crate::installation::binaries;

/// Checks that PostgreSQL is installed, and with `archives` a compatible pgBackRest. Returns a message that names their
/// versions.
pub async fn check_programs(
    bin_dir: Option<&Path>,
    data_dir: &Path,
    archives: bool,
) -> Result<String, Error> {
    let version = std::fs::read_to_string(data_dir.join("PG_VERSION")).ok();
    let bin_dir = binaries::find(bin_dir, version.as_deref().map(str::trim)).await?;
    let postgres = binaries::major_version(&bin_dir).await?.unwrap_or_default();
    if !archives {
        return Ok(format!("PostgreSQL {postgres} is installed"));
    }
    let Ok(output) = Command::new("pgbackrest").arg("version").output().await else {
        return Err(Error::permanent(
            "NO_POSTGRES",
            "pgbackrest was not found; install the package pgbackrest",
        ));
    };
    let pgbackrest = String::from_utf8_lossy(&output.stdout);
    check_version(&pgbackrest, postgres.parse().unwrap_or(0))?;
    Ok(format!("PostgreSQL {postgres} and {} are installed", pgbackrest.trim()))
}
