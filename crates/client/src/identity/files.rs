//! Reads and replaces a service's certificate chain, key and trusted root on disk.

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, fchown},
    path::{Path, PathBuf},
};

use reeve_pki::{Credentials, bundle};
use reeve_storage::files::AtomicWrite;

use crate::{Error, rpc::Api, trace::warn};

/// The files that hold a service's certificate, key and root certificate. Renewals are written to them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFiles {
    chain: PathBuf,
    key: PathBuf,
    root: PathBuf,
}

/// The result of trying to take the renewal lock. Several processes may share the identity files, and the lock ensures
/// that only one process renews them at a time.
pub(super) enum RenewalLock {
    /// This process holds the lock until `_lock` is dropped.
    Ours {
        _lock: File,
    },
    HeldByOther,
    /// The files cannot be written, so a renewed certificate is kept only in memory.
    Unwritable,
}

impl IdentityFiles {
    /// Takes the paths of three PEM files: the certificate chain, its key and the cluster's root certificate.
    pub fn new(
        chain: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        root: impl Into<PathBuf>,
    ) -> IdentityFiles {
        IdentityFiles { chain: chain.into(), key: key.into(), root: root.into() }
    }

    /// Uses `client.crt`, `client.key` and `root.crt` in this folder. `reeve cluster enroll` writes files with these
    /// names.
    pub fn in_folder(folder: impl AsRef<Path>) -> IdentityFiles {
        let file = |name| folder.as_ref().join(name);
        IdentityFiles::new(file("client.crt"), file("client.key"), file("root.crt"))
    }

    /// Renews the certificate whenever half of its lifetime has passed, and updates both `credentials` and these
    /// files. If the certificate belongs to a service, this call runs forever. Otherwise it returns at once without
    /// renewing anything.
    pub async fn keep_fresh(self, api: Api, credentials: Credentials) {
        super::keep_fresh(api, credentials, Some(self), drop).await;
    }

    /// Renews the certificate now, and updates both `credentials` and these files. If several processes try at once,
    /// only one process performs the renewal.
    pub async fn renew(&self, api: &Api, credentials: &Credentials) -> Result<(), Error> {
        let refused =
            |why: &str| Error::Invalid { what: "identity", why: format!("{} {why}", self.chain.display()) };
        let _lock = match self.renewal_lock() {
            RenewalLock::Ours { _lock: lock } => lock,
            RenewalLock::HeldByOther => return Ok(()),
            RenewalLock::Unwritable => {
                return Err(refused(
                    "cannot be replaced; keep certificate and key in two files, in a writable folder",
                ));
            }
        };
        if self.take_newer(credentials)? {
            return Ok(());
        }
        let (chain, key) = super::request_certificate(api, credentials).await?;
        self.write(&chain, &key.key_pem)
    }

    /// Reads the files, after completing any interrupted renewal.
    pub fn credentials(&self) -> Result<Credentials, Error> {
        let read = || Credentials::from_files(&self.chain, &self.key, &self.root);
        // Retry once, because a renewal may have replaced the files after we read the chain and before we read the key.
        read().or_else(|_| read()).or_else(|error| {
            // A renewal writes the new chain and key to `.next` files. It then renames the chain into place, and the
            // key last. So the key that matches the chain may still be in its `.next` file.
            let next = next_of(&self.key);
            let whole = Credentials::from_files(&self.chain, &next, &self.root);
            let completed = whole.ok().filter(|_| fs::rename(&next, &self.key).is_ok());
            // The writer, or another reader, may have renamed the key first, so read once more before giving up.
            completed.or_else(|| read().ok()).ok_or_else(|| unusable(&error))
        })
    }

    pub(super) fn renewal_lock(&self) -> RenewalLock {
        // Writing the chain would destroy a key that is kept in the same file.
        if fs::canonicalize(&self.chain)
            .is_ok_and(|chain| fs::canonicalize(&self.key).is_ok_and(|key| key == chain))
        {
            return RenewalLock::Unwritable;
        }
        let mut path = self.chain.clone().into_os_string();
        path.push(".lock");
        let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        if let (Ok(lock), Ok(chain)) = (&created, fs::metadata(&self.chain)) {
            // Give the lock file to the certificate's owner, who could not open it if it belonged to the root user.
            // The error is ignored, because only the root user may change a file's owner.
            let _ = fchown(lock, Some(chain.uid()), Some(chain.gid()));
        }
        let opened = created.or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => OpenOptions::new().write(true).open(&path),
            _ => Err(error),
        });
        let locked = opened.map_err(TryLockError::Error).and_then(|file| file.try_lock().map(|()| file));
        match locked {
            Ok(file) => RenewalLock::Ours { _lock: file },
            Err(TryLockError::WouldBlock) => RenewalLock::HeldByOther,
            Err(TryLockError::Error(error)) => {
                warn!(%error, chain = %self.chain.display(), "a renewed certificate cannot be saved to disk");
                RenewalLock::Unwritable
            }
        }
    }

    /// Loads the certificate on disk into `held` if it expires later than the certificate in use. Returns true if
    /// `held` was replaced.
    pub(super) fn take_newer(&self, held: &Credentials) -> Result<bool, Error> {
        let there = self.credentials()?;
        let is_newer = there.not_after() > held.not_after();
        if is_newer {
            held.replace_with(&there).map_err(|error| unusable(&error))?;
        }
        Ok(is_newer)
    }

    /// Replaces the chain and the key. Both are written to `.next` files before either is renamed into place.
    pub(super) fn write(&self, chain: &str, key: &str) -> Result<(), Error> {
        self.write_roots(chain).map_err(|error| Error::Invalid {
            what: "identity",
            why: format!("{} could not be written: {error}", self.root.display()),
        })?;
        let files = [(&self.key, key), (&self.chain, chain)];
        let written = files.iter().try_for_each(|(path, text)| stage(path, text));
        let renamed = written.and_then(|()| {
            fs::rename(next_of(&self.chain), &self.chain)?;
            match fs::rename(next_of(&self.key), &self.key) {
                // A concurrent reader has already renamed the key.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                renamed => renamed,
            }
        });
        renamed.map_err(|error| Error::Invalid {
            what: "identity",
            why: format!("{} could not be written: {error}", self.chain.display()),
        })
    }

    /// Saves the root certificates that are included in `chain`, if they differ from the roots on disk.
    fn write_roots(&self, chain: &str) -> io::Result<()> {
        let trusted = fs::read_to_string(&self.root)?;
        let roots = bundle::updated(&trusted, chain);
        if roots == trusted {
            return Ok(());
        }
        if trusted.contains("PRIVATE KEY-----") {
            return Err(io::Error::other("it also holds a key; keep the roots in a file of their own"));
        }
        let next = next_of(&self.root);
        stage(&self.root, &roots)?;
        fs::set_permissions(&next, fs::metadata(&self.root)?.permissions())?;
        fs::rename(next, &self.root)
    }
}

fn next_of(path: &Path) -> PathBuf {
    let mut next = OsString::from(path);
    next.push(".next");
    next.into()
}

/// Writes the `.next` file that will replace `path`. The file gets the same owner as `path`, so that the service can
/// still read it if the root user ran the renewal.
fn stage(path: &Path, text: &str) -> io::Result<()> {
    let before = fs::metadata(path)?;
    AtomicWrite::new(path)
        .temporary(next_of(path))
        .owner(Some((before.uid(), before.gid())))
        .stage(text.as_bytes())
}

fn unusable(error: &reeve_pki::credentials::Error) -> Error {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let why = causes.fold(error.to_string(), |why, cause| format!("{why}: {cause}"));
    Error::Invalid { what: "identity", why }
}
