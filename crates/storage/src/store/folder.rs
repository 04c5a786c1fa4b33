//! Uses a local folder as an object store.
//!
//! The folder is usually a mounted file system. If it is unmounted during a backup, its path then refers to the empty
//! mount point on the host's own disk. Writes to that path would succeed, but the data would be missing from the
//! store. To prevent this, the store keeps the folder open, and checks that the path still refers to that open folder.

use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult,
};
use rustix::fs::{Mode, OFlags};

use super::error::{Reason, StoreError};

/// An open folder. Every write is synced.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    path: PathBuf,
    files: Arc<LocalFileSystem>,
    handle: Arc<File>,
}

impl Folder {
    /// Creates the folder if it is missing.
    pub(super) fn open(path: &Path) -> Result<Folder, StoreError> {
        fs::create_dir_all(path).map_err(|error| failed(path, error))?;
        let files = LocalFileSystem::new_with_prefix(path).map_err(|error| failed(path, error))?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let handle = rustix::fs::open(path, flags, Mode::empty()).map_err(|error| failed(path, error))?;
        Ok(Folder {
            path: path.to_owned(),
            files: Arc::new(files.with_fsync(true)),
            handle: Arc::new(handle.into()),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Fails if the path no longer refers to the folder that was opened.
    pub(super) async fn check_in_place(&self) -> Result<(), StoreError> {
        let (path, opened) = (self.path.clone(), self.opened());
        let compared = tokio::task::spawn_blocking(move || {
            let opened = identity(Path::new(&opened)).map_err(|error| failed(&path, error))?;
            match identity(&path) {
                Ok(found) if found == opened => Ok(()),
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(&path, error)),
                _ => Err(failed(&path, "was unmounted or moved while in use; mount it again")),
            }
        });
        compared.await.map_err(|error| failed(&self.path, error))?
    }

    /// A path to the folder that was opened, wherever it is now. It is valid while `self` lives.
    fn opened(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }

    /// Writes an object through the open handle. Writing by path would be unsafe, because the folder may be unmounted
    /// right after `check_in_place`.
    async fn put(
        self,
        name: Name,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        self.check_in_place().await.map_err(wrap)?;
        let (files, opened) = (LocalFileSystem::new().with_fsync(true), self.opened());
        let path = Name::parse(format!("{opened}/{name}"))?;
        match files.put_opts(&path, payload, options).await {
            Err(error) if !matches!(error, object_store::Error::AlreadyExists { .. }) => {
                let mut error = StoreError::of_store(&error);
                error.what = error.what.replace(&opened, &self.path.to_string_lossy());
                Err(wrap(error))
            }
            put => put,
        }
    }
}

impl Display for Folder {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(to)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Folder {
    async fn put_opts(
        &self,
        name: &Name,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        // A task keeps the handle open until the write ends, even if the caller stops waiting.
        let put = tokio::spawn(self.clone().put(name.clone(), payload, options));
        put.await.map_err(|error| wrap(failed(&self.path, error)))?
    }

    /// The mount needs to be checked only when the upload starts. The upload's last step renames its file by path, and
    /// that rename fails if the folder has been unmounted since.
    async fn put_multipart_opts(
        &self,
        name: &Name,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.check_in_place().await.map_err(wrap)?;
        let upload = self.files.put_multipart_opts(name, options).await?;
        self.check_in_place().await.map_err(wrap)?;
        Ok(upload)
    }

    async fn get_opts(&self, name: &Name, options: GetOptions) -> object_store::Result<GetResult> {
        self.files.get_opts(name, options).await
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, object_store::Result<Name>>,
    ) -> BoxStream<'static, object_store::Result<Name>> {
        self.files.delete_stream(names)
    }

    fn list(&self, prefix: Option<&Name>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.files.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Name>) -> object_store::Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Name, to: &Name, options: CopyOptions) -> object_store::Result<()> {
        self.check_in_place().await.map_err(wrap)?;
        self.files.copy_opts(from, to, options).await
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|found| (found.dev(), found.ino()))
}

/// Wraps an error so that [`StoreError::of_store`] can recover it.
fn wrap(error: StoreError) -> object_store::Error {
    object_store::Error::Generic { store: "folder", source: Box::new(error) }
}

/// Removes the files of abandoned uploads, which `object_store` names `<name>#<number>`. Returns how many files were
/// removed.
pub(super) fn abort_uploads(folder: &Path, is_abandoned: impl Fn(&str) -> bool) -> Result<usize, StoreError> {
    let mut aborted = 0;
    for entry in fs::read_dir(folder).map_err(|error| failed(folder, error))? {
        let entry = entry.map_err(|error| failed(folder, error))?;
        let name = entry.file_name();
        let abandoned = name
            .to_str()
            .and_then(|name| name.rsplit_once('#'))
            .is_some_and(|(name, number)| number.parse::<u32>().is_ok() && is_abandoned(name));
        if abandoned {
            fs::remove_file(entry.path()).map_err(|error| failed(folder, error))?;
            aborted += 1;
        }
    }
    Ok(aborted)
}

fn failed(folder: &Path, error: impl Display) -> StoreError {
    StoreError::new(Reason::Folder, format!("{}: {error}", folder.display()))
}
