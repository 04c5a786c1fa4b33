//! Loads a node's settings from its file, the environment and `--set`.

use std::path::Path;

use reeve_config::{Layered, Sources};

use super::{Backup, Config, Error};

const ENV_PREFIX: &str = "REEVE_REGISTRY_";

/// Reads the settings from the file, the environment and the flags, and validates the result.
pub fn load(
    file: &Path,
    env: impl IntoIterator<Item = (String, String)>,
    flags: &[String],
) -> Result<Layered<Config>, Error> {
    let sources = Sources { file: Some(file), env_prefix: ENV_PREFIX, env: env.into_iter().collect(), flags };
    reeve_config::load(&sources, Config::validate)
}

/// Reads only the `[backup]` section. The file may be a node's configuration, or hold just that section.
pub fn load_backup(
    file: Option<&Path>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<Backup, Error> {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Part {
        backup: Backup,
    }
    if let Some(file) = file.filter(|file| !file.is_file()) {
        let why = format!("{} is not a file", file.display());
        return Err(Error::field("--settings", why));
    }
    let sources = Sources { file, env_prefix: ENV_PREFIX, env: env.into_iter().collect(), flags: &[] };
    Ok(reeve_config::load::<Part>(&sources, |_| Ok(()))?.config.backup)
}
