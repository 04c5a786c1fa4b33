//! Reads and writes the context file, which holds the nodes and the identity to use for each fleet.
//!
//! ```toml
//! current = "dev"
//! [contexts.dev]
//! nodes = ["127.0.0.1:7400"]
//! ca = "…/root.crt"
//! cert = "…/admin.crt"
//! key = "…/admin.key"
//! ```

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::files;

/// The content of the context file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The context to use if none is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

/// One fleet and one identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    pub nodes: Vec<String>,
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Contexts {
    /// Reads the file. A missing file is treated as empty.
    pub fn load(path: &Path) -> Result<Contexts> {
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Contexts::default()),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        let contexts = toml::from_str(&text).with_context(|| format!("{} cannot be read", path.display()))?;
        Ok(contexts)
    }

    /// Writes the file, readable only by its owner.
    pub fn save(&self, path: &Path) -> Result<()> {
        let text = toml::to_string_pretty(self)?;
        files::write_secret(path, &text).with_context(|| format!("writing {}", path.display()))
    }
}

/// The file's path: `$REEVE_CONFIG`, or a default in the home folder.
pub fn path() -> Result<PathBuf> {
    path_in(variable("HOME"))
}

fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// The file's path for a user with this home folder.
pub fn path_in(home: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(path) = variable("REEVE_CONFIG") {
        return Ok(path);
    }
    let home =
        home.context("neither REEVE_CONFIG nor HOME is set; pass --nodes, --ca, --cert and --key instead")?;
    Ok(home.join(".config/reeve/config.toml"))
}

impl Context {
    /// Makes the paths absolute, so that the context works from any folder.
    pub fn new(nodes: &[String], ca: &Path, cert: &Path, key: &Path) -> Result<Context> {
        Ok(Context {
            nodes: nodes.to_vec(),
            ca: std::path::absolute(ca)?,
            cert: std::path::absolute(cert)?,
            key: std::path::absolute(key)?,
        })
    }
}

/// The name of the companion context that holds a service identity. If that context exists, `reeve psql` and
/// `reeve url` read passwords with it instead of with `context`.
pub fn sql_context(context: &str) -> String {
    format!("{context}-sql")
}

/// Saves a context and makes it the current context. An existing context of the same name is replaced.
pub fn write(name: &str, nodes: &[String], ca: &Path, cert: &Path, key: &Path) -> Result<()> {
    add(&path()?, name, Context::new(nodes, ca, cert, key)?)
}

/// Like [`write()`], for the file at `path`.
pub fn add(path: &Path, name: &str, context: Context) -> Result<()> {
    let mut contexts = Contexts::load(path)?;
    contexts.contexts.insert(name.to_owned(), context);
    contexts.current = Some(name.to_owned());
    contexts.save(path)
}

/// Removes the context `name` after its cluster has been removed. `before` is a copy of the file from before that
/// context was added. If the copy has an older context of the same name, the older context is restored.
pub fn forget(name: &str, before: Contexts) -> Result<()> {
    forget_in(&path()?, name, before)
}

fn forget_in(path: &Path, name: &str, mut before: Contexts) -> Result<()> {
    let mut contexts = Contexts::load(path)?;
    contexts.contexts.remove(name);
    contexts.contexts.extend(before.contexts.remove_entry(name));
    if contexts.current.as_deref() == Some(name) {
        contexts.current = before.current;
    }
    contexts.save(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn context(node: &str) -> Context {
        Context {
            nodes: vec![node.to_owned()],
            ca: "/x/root.crt".into(),
            cert: "/x/admin.crt".into(),
            key: "/x/admin.key".into(),
        }
    }

    #[test]
    fn a_written_context_is_read_back_and_others_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reeve/config.toml");
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default());
        add(&path, "hospital", context("n1:7400")).unwrap();
        add(&path, "dev", context("127.0.0.1:7400")).unwrap();
        let read = Contexts::load(&path).unwrap();
        assert_eq!(read.current.as_deref(), Some("dev"));
        assert_eq!(read.contexts["hospital"], context("n1:7400"));
        assert_eq!(read.contexts["dev"], context("127.0.0.1:7400"));
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_misspelt_field_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.toml");
        fs::write(&path, "curent = \"dev\"\n").unwrap();
        let error = format!("{:#}", Contexts::load(&path).unwrap_err());
        assert!(error.contains("curent"), "{error}");
    }

    #[test]
    fn forgetting_a_context_restores_the_one_it_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        add(&path, "dev", context("n1:7400")).unwrap();
        add(&path, "hospital", context("n2:7400")).unwrap();
        let before = Contexts::load(&path).unwrap();
        add(&path, "dev", context("127.0.0.1:7400")).unwrap();
        forget_in(&path, "dev", before.clone()).unwrap();
        assert_eq!(Contexts::load(&path).unwrap(), before);
        add(&path, "new", context("127.0.0.1:7400")).unwrap();
        forget_in(&path, "new", Contexts::default()).unwrap();
        let left = Contexts::load(&path).unwrap();
        assert_eq!((left.current, left.contexts), (None, before.contexts));
    }
}
