//! Finds the statements of a push that decide by the name of the session's role, which Reeve generates.

use reeve_client::v1;
use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_schema::{File, Folder, Migration, RoleNote};

/// The comment that accepts the statement below it.
const ACCEPT_COMMENT: &str = "-- reeve:allow-current-user";

/// Leaves out the files that `channel` already has, because their authors can no longer change them.
pub(super) fn consequence(folder: &Folder, channel: &v1::SchemaChannel) -> Option<Consequence> {
    let mut places = Vec::new();
    for one in folder.bootstrap.iter().chain(&folder.versions).chain(&folder.repeatables).chain(&folder.seeds)
    {
        let noted = one.up.role_notes.iter().filter(|(_, note)| *note == RoleNote::UsesLoginName);
        let lines: Vec<u32> =
            noted.map(|(line, _)| *line).filter(|line| !is_accepted(&one.file, *line)).collect();
        if !lines.is_empty() && !is_stored(one, channel) {
            places.extend(lines.iter().map(|line| format!("{}:{line}", one.file.path)));
        }
    }
    (!places.is_empty()).then(|| {
        Kind::CurrentUser.because(format!(
            "{}: current_user is a generated name that changes with each password rotation, so the application may \
             see no rows. Write CREATE POLICY ... TO a mapped role, or compare a value that the application sets, such \
             as current_setting('app.user_id'). If the statement is right, put the line `{ACCEPT_COMMENT}` above it",
            some_names(&places)
        ))
    })
}

/// Whether the channel already has this file.
pub(super) fn is_stored(new: &Migration, channel: &v1::SchemaChannel) -> bool {
    let bootstrap = channel.options.iter().flat_map(|options| &options.bootstrap);
    let stored = channel.versions.iter().chain(&channel.repeatables).chain(&channel.seeds);
    let stored = stored.chain(&channel.baseline).chain(bootstrap);
    let checksum = new.file.checksum();
    let mut files = stored.filter_map(|old| Some((&old.name, &old.file.as_ref()?.checksum)));
    files.any(|(name, old)| *old == checksum || (*name == new.name && new.file.matches(old)))
}

/// Whether the comments right above the line include [`ACCEPT_COMMENT`].
fn is_accepted(file: &File, line: u32) -> bool {
    let text = String::from_utf8_lossy(&file.bytes);
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim_start);
    let before: Vec<&str> = lines.take((line as usize).saturating_sub(1)).collect();
    let mut comments = before.iter().rev().take_while(|line| line.starts_with("--"));
    comments.any(|comment| comment.starts_with(ACCEPT_COMMENT))
}
