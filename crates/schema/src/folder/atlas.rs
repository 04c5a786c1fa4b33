//! Reads an Atlas folder and checks its files against `atlas.sum`. The files run in name order, starting at the last
//! checkpoint. A checkpoint is a file that replaces all earlier files.

use sha2::{Digest, Sha256};

use super::listing::Entry;
use super::tools::Scripts;
use super::{Plan, Planned};
use crate::atlas::{self, SUM};
use crate::error::Problems;
use crate::{Error, File, Kind};

const REHASH: &str = "restore the file, or run `atlas migrate hash` if the change is intended";

pub(super) fn plan(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let (mut problems, mut versions, mut files) = (Problems::default(), Scripts::default(), Vec::new());
    for (entry, name) in entries.iter().filter_map(|entry| Some((entry, entry.stem()?))) {
        if entry.is_nested() {
            plan.ignore(entry, "Atlas reads no subfolders");
            continue;
        }
        versions.add_up(atlas::parts(name).0, name, entry, &mut problems);
        let file = entry.read()?;
        if atlas::directive(&file, "txtar").is_some() {
            problems.add(Error::new(
                &entry.path,
                "this file is an archive with checks, which only Atlas can run",
                "run Atlas with `reeve rollout exec`",
            ));
        }
        files.push((Planned::new(Kind::Version, name.to_owned(), entry.clone()), file));
    }
    problems.finish()?;
    match entries.iter().find(|entry| entry.path == SUM) {
        Some(sum) => check_sum(&sum.read()?, files.iter().map(|(_, file)| file))?,
        None => plan.warnings.push(format!("there is no {SUM}, so the files were not checked against it")),
    }
    let start = files.iter().rposition(|(_, file)| atlas::is_checkpoint(file)).unwrap_or(0);
    for (at, (planned, file)) in files.into_iter().enumerate() {
        if at >= start {
            plan.files.push(planned);
        } else if at == 0 || !atlas::is_checkpoint(&file) {
            plan.squashed.push(planned);
        }
    }
    Ok(())
}

/// Verifies `atlas.sum`. Each line names a file and holds a cumulative hash, which covers the names and contents of
/// that file and of all earlier files.
fn check_sum<'a>(sum: &File, files: impl Iterator<Item = &'a File>) -> Result<(), Error> {
    let mut listed = sum.text()?.lines().filter_map(|line| line.trim_end().rsplit_once(" h1:"));
    // A Git checkout may have changed the line endings, so compute a second hash in which CRLF is read as LF.
    let (mut exact, mut plain) = (Sha256::new(), Sha256::new());
    for file in files {
        exact.update(&file.path);
        plain.update(&file.path);
        if atlas::directive(file, "sum") == Some("ignore") {
            continue;
        }
        exact.update(&file.bytes);
        plain.update(file.text()?.replace("\r\n", "\n"));
        let (path, what) = match listed.next() {
            Some((name, _)) if name < file.path.as_str() => {
                (name, "atlas.sum lists this file, but the folder lacks it")
            }
            Some((name, hash)) if name == file.path => {
                match [&exact, &plain].iter().any(|one| atlas::encode((*one).clone()) == hash) {
                    true => continue,
                    false => (name, "the file does not match its hash in atlas.sum"),
                }
            }
            _ => (file.path.as_str(), "atlas.sum does not list this file"),
        };
        return Err(Error::new(path, what, REHASH));
    }
    match listed.next() {
        Some((name, _)) => {
            Err(Error::new(name, "atlas.sum lists this file, but the folder lacks it", REHASH))
        }
        None => Ok(()),
    }
}
