//! Reads the key file given by `keys.path` or `--root-key`. The file holds a root key, a recovery key, or an exported
//! key ring.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use reeve_domain::cluster::keys::{Provider, Ring};
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::{Error, RecoveryKey, RootKey, secret_from_hex};

const RECOVERY_HEADER: &str = "# Reeve recovery key. It opens its cluster's backups: keep it offline.\n";

/// The content of a key file. It holds keys that decrypt a key ring, or names a provider (such as Vault) that can
/// decrypt the ring.
#[derive(Clone, Default)]
pub struct KeyFile {
    /// Root keys, as used by the `file` provider. The cluster's first root key comes first.
    pub(crate) roots: Vec<RootKey>,
    /// Recovery keys, newest first.
    pub(crate) recovery: Vec<RecoveryKey>,
    pub(crate) provider: Option<Provider>,
    pub(crate) ring: Option<Ring>,
}

impl KeyFile {
    /// Reads a key file. Fails if the file holds a secret and users other than its owner have access to the file.
    pub fn read(path: &Path) -> Result<KeyFile, Error> {
        let file = KeyFile::read_any_mode(path)?;
        let metadata = std::fs::metadata(path).map_err(|source| unreadable(path, source))?;
        match file.provider.is_none() && metadata.permissions().mode() & 0o077 != 0 {
            true => Err(Error::TooOpen(path.to_owned())),
            false => Ok(file),
        }
    }

    /// Reads a key file without checking its mode. Use this if the file system may not support permissions.
    pub fn read_any_mode(path: &Path) -> Result<KeyFile, Error> {
        let text = std::fs::read_to_string(path).map_err(|source| unreadable(path, source))?;
        KeyFile::parse(&Zeroizing::new(text)).ok_or_else(|| Error::NoKey(path.to_owned()))
    }

    pub fn parse(text: &str) -> Option<KeyFile> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct ProviderOnly {
            provider: Provider,
        }
        let text = text.trim_start_matches('\u{feff}').trim();
        let mut file = KeyFile::default();
        if let Some(key) = secret_from_hex(text) {
            file.roots.push(RootKey::new(&key));
        } else if let Ok(ring) = serde_json::from_str::<Ring>(text) {
            file.provider = Some(ring.provider.clone());
            file.ring = Some(ring);
        } else if let Ok(only) = serde_json::from_str::<ProviderOnly>(text) {
            file.provider = Some(only.provider);
        } else {
            let lines = text.lines().map(str::trim);
            for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
                let (id, key) = line.split_once(' ')?;
                let key = secret_from_hex(key.trim())?;
                // The id is derived from the key, so it also detects typos in a key that was typed in from paper.
                match (RootKey::new(&key), RecoveryKey::new(key)?) {
                    (root, _) if root.id() == id => file.roots.push(root),
                    (_, recovery) if recovery.id() == id => file.recovery.push(recovery),
                    _ => return None,
                }
            }
            file.recovery.first()?;
        }
        Some(file)
    }

    /// Returns the root key if this is a plain key file, as used by the `file` provider. Returns `None` for any other
    /// kind of file.
    pub fn plain_key(&self) -> Option<&RootKey> {
        self.roots.first().filter(|_| self.recovery.is_empty())
    }

    /// The newest recovery key in this file.
    pub fn recovery_key(&self) -> Option<&RecoveryKey> {
        self.recovery.first()
    }

    /// The ids of the recovery keys in this file, newest first.
    pub fn recovery_ids(&self) -> Vec<String> {
        self.recovery.iter().map(RecoveryKey::id).collect()
    }

    /// The ids of all keys in a recovery key file except the newest recovery key. These older keys decrypt backups
    /// that were made before the newest key existed.
    pub fn older_ids(&self) -> Vec<String> {
        let Some((_, older)) = self.recovery.split_first() else {
            return Vec::new();
        };
        let roots = self.roots.iter().map(|key| key.id().to_owned());
        older.iter().map(RecoveryKey::id).chain(roots).collect()
    }

    /// The text of a file that holds only this recovery key. Such a file cannot open rings that predate the key.
    pub fn with_only(key: &RecoveryKey) -> Zeroizing<String> {
        KeyFile::default().with_recovery_key(key, None)
    }

    /// Returns the text of a new recovery key file. The new file holds the recovery key `new`, all keys of this
    /// `KeyFile`, and the cluster's first root key, `first`.
    pub(crate) fn with_recovery_key(&self, new: &RecoveryKey, first: Option<&RootKey>) -> Zeroizing<String> {
        let mut text = Zeroizing::new(RECOVERY_HEADER.to_owned());
        let mut add = |id: &str, key: &[u8; 32]| {
            if !text.contains(id) {
                text.extend([id, " ", Zeroizing::new(hex::encode(key)).as_str(), "\n"]);
            }
        };
        for key in std::iter::once(new).chain(&self.recovery) {
            add(&key.id(), &key.private);
        }
        for key in first.into_iter().chain(&self.roots) {
            add(key.id(), key.secret());
        }
        text
    }
}

fn unreadable(path: &Path, source: std::io::Error) -> Error {
    Error::Read { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_recovery_file_holds_the_older_keys_unless_they_are_dropped() {
        let root = RootKey::new(&[1; 32]);
        let [old, new] = [(); 2].map(|()| RecoveryKey::generate().unwrap());
        let first = KeyFile::parse(&KeyFile::default().with_recovery_key(&old, Some(&root))).unwrap();
        let chained = KeyFile::parse(&first.with_recovery_key(&new, None)).unwrap();
        assert_eq!(chained.older_ids(), [old.id(), root.id().to_owned()]);

        let alone = KeyFile::parse(&KeyFile::with_only(&new)).unwrap();
        assert_eq!(alone.recovery_ids(), [new.id()]);
        assert!(alone.older_ids().is_empty());
    }
}
