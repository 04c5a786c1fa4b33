//! Creates and loads a node's data key, which is stored in `node.key`, wrapped by the root key.

use std::fs;
use std::path::Path;

use aws_lc_rs::rand;
use reeve_domain::secret::Sealed;
use reeve_storage::envelope::{self, EnvelopeKey};
use reeve_storage::files::AtomicWrite;
use zeroize::Zeroizing;

use crate::keys::{Error, KeyProvider, KeyRing};

const FILE: &str = "node.key";

/// Decrypts the node's data key. Creates the key if the folder has no `node.key` yet.
pub fn open_or_make(folder: &Path, cluster: &str, root: &dyn KeyProvider) -> Result<EnvelopeKey, Error> {
    let path = folder.join(FILE);
    let aad = format!("node-key/{cluster}");
    let unreadable = |source| Error::Read { path: path.clone(), source };
    if path.exists() {
        let bytes = fs::read(&path).map_err(unreadable)?;
        let sealed: Sealed = rmp_serde::from_slice(&bytes).map_err(|_| Error::WrongRoot(path.clone()))?;
        let key = root.open(&sealed, &aad).map_err(|_| Error::WrongRoot(path.clone()))?;
        let key: [u8; 32] = key.as_slice().try_into().map_err(|_| Error::WrongRoot(path.clone()))?;
        return Ok(EnvelopeKey::new(&Zeroizing::new(key)));
    }
    let mut key = Zeroizing::new([0; 32]);
    rand::fill(key.as_mut_slice()).map_err(|_| envelope::Error::NoRandomness)?;
    write(&path, &root.seal(&aad, key.as_slice())?)?;
    Ok(EnvelopeKey::new(&key))
}

/// Wraps the data key with the current root key.
pub(super) fn rewrap(folder: &Path, cluster: &str, keys: &KeyRing) -> Result<(), Error> {
    let path = folder.join(FILE);
    let wrong = || Error::WrongRoot(path.clone());
    let bytes = fs::read(&path).map_err(|_| wrong())?;
    let sealed: Sealed = rmp_serde::from_slice(&bytes).map_err(|_| wrong())?;
    if sealed.parts().kid == keys.kid() {
        return Ok(());
    }
    let aad = format!("node-key/{cluster}");
    write(&path, &keys.seal(&aad, &keys.open(&sealed, &aad).map_err(|_| wrong())?)?)
}

fn write(path: &Path, sealed: &Sealed) -> Result<(), Error> {
    let bytes = rmp_serde::to_vec_named(sealed).map_err(|_| Error::NoKey(path.to_owned()))?;
    let written = AtomicWrite::new(path).temporary(path.with_extension("tmp")).write(&bytes);
    written.map_err(|source| Error::Write { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::RootKey;

    #[test]
    fn a_flipped_bit_in_a_node_key_is_harmless_or_reported() {
        let folder = tempfile::tempdir().unwrap();
        let root = RootKey::new(&[1; 32]);
        let sealed = open_or_make(folder.path(), "hospital", &root).unwrap().seal(b"x", b"y").unwrap();
        let path = folder.path().join(FILE);
        let whole = fs::read(&path).unwrap();
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut odd = whole.clone();
            odd[at] ^= 1 << bit;
            fs::write(&path, odd).unwrap();
            match open_or_make(folder.path(), "hospital", &root) {
                Ok(key) => assert_eq!(key.open(b"x", &sealed).unwrap(), b"y", "byte {at} bit {bit}"),
                Err(error) => assert!(error.to_string().contains("node.key"), "byte {at} bit {bit}: {error}"),
            }
        }
    }

    #[test]
    fn a_node_key_decrypts_only_with_its_own_root_key() {
        let folder = tempfile::tempdir().unwrap();
        let root = RootKey::new(&[1; 32]);
        let first = open_or_make(folder.path(), "hospital", &root).unwrap();
        let sealed = first.seal(b"x", b"y").unwrap();
        let again = open_or_make(folder.path(), "hospital", &root).unwrap();
        assert_eq!(again.open(b"x", &sealed).unwrap(), b"y");
        for (cluster, key) in [("other", 1), ("hospital", 2)] {
            let error = open_or_make(folder.path(), cluster, &RootKey::new(&[key; 32])).unwrap_err();
            assert!(error.to_string().contains("node.key"), "{error}");
        }
    }
}
