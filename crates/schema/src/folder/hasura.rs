//! Reads Hasura's migration folder for one database. Each migration has a subfolder with `up.sql` and `down.sql`.

use super::Plan;
use super::listing::Entry;
use super::tools::Scripts;
use crate::error::Problems;
use crate::migration::misnamed;
use crate::version_number::{leading_digits, number_and_title};
use crate::{Error, Kind, Layout};

/// Whether this is a Hasura up script. Hasura's folder names begin with 13 digits (milliseconds since 1970), whereas
/// Diesel's folder names begin with 14 digits or with a dashed date.
pub(super) fn is_up(entry: &Entry) -> bool {
    let is_named = |(folder, rest): (&str, &str)| {
        leading_digits(folder).len() == 13 && ["up.sql", "up.yaml"].contains(&rest)
    };
    entry.path.split_once('/').is_some_and(is_named)
}

pub(super) fn plan(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let (mut problems, mut scripts) = (Problems::default(), Scripts::default());
    for entry in entries {
        let (folder, rest) = entry.path.split_once('/').unwrap_or_default();
        match (number_and_title(folder), rest) {
            (Some((version, _)), "up.sql") => scripts.add_up(version, folder, entry, &mut problems),
            (Some((version, _)), "down.sql") => scripts.add_down(version, entry, &mut problems),
            (Some(_), "up.yaml") => problems.add(Error::new(
                &entry.path,
                "this migration is a request to Hasura's server",
                "convert it with `hasura scripts update-project-v2`, or use `reeve rollout exec`",
            )),
            _ if entry.stem().is_some() => problems.add(misnamed(Layout::Hasura, &entry.path)),
            _ => {}
        }
    }
    plan.files = scripts.pair(Kind::Version, &mut problems);
    problems.finish()
}
