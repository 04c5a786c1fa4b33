//! Stores the password of the temporary login that an online move uses. Only the agent on the source server has the
//! password. The registry gets just the SCRAM verifier.

use std::path::{Path, PathBuf};
use std::{fs, io};

use reeve_database::Error;
use reeve_database::backup::bad_order;
use reeve_database::online::{slot, source};
use reeve_database::scram::random_password;
use reeve_host::disk;
use zeroize::Zeroizing;

use crate::steps::Context;

/// A folder in the agent's `data_dir`. It has one file for each move, named after the move's replication slot.
pub(crate) const FOLDER: &str = "moves";

/// Creates and saves a password. If an earlier attempt has saved a password, returns that password instead.
pub(super) fn create(context: &Context<'_>, name: &str) -> Result<Zeroizing<String>, Error> {
    let path = path(context, name)?;
    if let Some(password) = read_file(&path)? {
        return Ok(password);
    }
    let password = random_password();
    disk::write_durably(&path, password.as_bytes())?;
    Ok(password)
}

pub(super) fn read(context: &Context<'_>, name: &str) -> Result<Zeroizing<String>, Error> {
    read_file(&path(context, name)?)?.ok_or_else(|| {
        let why = "this agent lacks the password of the move's login, perhaps because the \
                   source failed over; start again";
        Error::permanent(slot::GAP, why)
    })
}

pub(super) fn remove(context: &Context<'_>, name: &str) -> Result<(), Error> {
    Ok(remove_file(&path(context, name)?)?)
}

/// Lists the password files in an agent's `data_dir`. Returns the slot name and the path for each file.
pub(crate) fn list(data_dir: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = match fs::read_dir(data_dir.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().into_string().ok();
        files.extend(name.filter(|name| source::is_name(name)).map(|name| (name, entry.path())));
    }
    Ok(files)
}

pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn path(context: &Context<'_>, name: &str) -> Result<PathBuf, Error> {
    match (context.backups, source::is_name(name)) {
        (Some(services), true) => Ok(services.data_dir.join(FOLDER).join(name)),
        (None, _) => Err(bad_order("this agent was started without backups")),
        (_, false) => Err(bad_order(format!("{name:?} is not the name of a move's slot"))),
    }
}

fn read_file(path: &Path) -> io::Result<Option<Zeroizing<String>>> {
    let text = disk::read_if_there(path)?.and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(text.filter(|text| !text.is_empty()).map(Zeroizing::new))
}
