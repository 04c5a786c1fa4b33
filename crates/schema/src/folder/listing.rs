//! Lists the files below a folder, and checks their number and size before any file is read.

use std::collections::HashSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::limits::{FILE_BYTES_MAX, FILES_MAX, FOLDER_BYTES_MAX};
use crate::migration::check_size;
use crate::version_number::without_suffix;
use crate::{Error, File};

/// The listing fails after this many entries, in case the user named the wrong folder, such as an entire project.
const ENTRIES_MAX: usize = 10 * FILES_MAX;

/// A file that has not been read yet.
#[derive(Clone)]
pub(super) struct Entry {
    /// The path relative to the folder, with `/` as the separator.
    pub(super) path: String,
    pub(super) location: PathBuf,
    pub(super) size: u64,
}

impl Entry {
    pub(super) fn open(path: String, location: PathBuf) -> Result<Entry, Error> {
        let metadata = fs::metadata(&location).map_err(|error| unreadable(&path, &error))?;
        if !metadata.is_file() {
            return Err(Error::new(&path, "this is not a regular file", "save the SQL in a file"));
        }
        Ok(Entry { path, location, size: metadata.len() })
    }

    /// The entry for a path that names a single file instead of a folder.
    pub(super) fn single(location: &Path) -> Result<Entry, Error> {
        let name = location.file_name().unwrap_or(location.as_os_str());
        Entry::open(name.to_string_lossy().into_owned(), location.to_owned())
    }

    pub(super) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// The name without `.sql`, if it is an SQL file.
    pub(super) fn stem(&self) -> Option<&str> {
        without_suffix(self.name(), ".sql")
    }

    pub(super) fn is_nested(&self) -> bool {
        self.path.contains('/')
    }

    pub(super) fn read(&self) -> Result<File, Error> {
        check_size(&self.path, self.size)?;
        let mut bytes = Vec::with_capacity(self.size as usize);
        fs::File::open(&self.location)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| unreadable(&self.path, &error))?;
        Ok(File { path: self.path.clone(), bytes })
    }
}

/// The files below `root`, sorted by path. Skips hidden files and `except`, which must be a canonical path.
pub(super) fn list(root: &Path, except: Option<&Path>) -> Result<Vec<Entry>, Error> {
    let is_excepted = |location: &Path| {
        except.is_some_and(|except| location.canonicalize().is_ok_and(|real| real == except))
    };
    let (mut entries, mut visited, mut count) = (Vec::new(), HashSet::new(), 0);
    let mut folders = vec![(String::new(), root.to_owned())];
    while let Some((prefix, folder)) = folders.pop() {
        let failed = |error| unreadable(&folder.display().to_string(), &error);
        // A symbolic link may point to a folder that was already listed.
        if !visited.insert(folder.canonicalize().map_err(failed)?) {
            continue;
        }
        let mut names = Vec::new();
        for child in fs::read_dir(&folder).map_err(failed)? {
            names.push(child.map_err(failed)?.file_name());
            count += 1;
            if count > ENTRIES_MAX {
                return Err(too_many(root, &format!("more than {ENTRIES_MAX} entries")));
            }
        }
        names.sort();
        for name in names {
            let (location, text) = (folder.join(&name), name.to_string_lossy());
            let path = format!("{prefix}{text}");
            // Zip files made on macOS have a __MACOSX folder.
            if text.starts_with('.') || text == "__MACOSX" || is_excepted(&location) {
                continue;
            }
            if location.is_dir() {
                folders.push((format!("{path}/"), location));
                continue;
            }
            match Entry::open(path, location) {
                Ok(entry) => entries.push(entry),
                Err(error) if without_suffix(&text, ".sql").is_some() => return Err(error),
                Err(_) => {}
            }
        }
    }
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(entries)
}

pub(super) fn check_limits<'a>(root: &Path, entries: impl Iterator<Item = &'a Entry>) -> Result<(), Error> {
    let (mut files, mut bytes) = (0, 0);
    for entry in entries {
        check_size(&entry.path, entry.size)?;
        (files, bytes) = (files + 1, bytes + entry.size);
    }
    if files > FILES_MAX {
        return Err(too_many(root, &format!("{files} SQL files")));
    }
    if bytes > FOLDER_BYTES_MAX {
        return Err(Error::new(
            &root.display().to_string(),
            format!(
                "the files have {bytes} bytes, and at most {FOLDER_BYTES_MAX} ({} MiB) are allowed",
                FOLDER_BYTES_MAX >> 20
            ),
            "remove bulk data from the files, and load it after a tenant is created",
        ));
    }
    Ok(())
}

fn too_many(root: &Path, found: &str) -> Error {
    Error::new(
        &root.display().to_string(),
        format!("the folder has {found}, and at most {FILES_MAX} files are allowed"),
        "name the migrations folder itself, or merge old migrations into one",
    )
}

pub(super) fn unreadable(path: &str, error: &io::Error) -> Error {
    Error::new(path, format!("cannot be read: {error}"), "check the path and its permissions")
}
