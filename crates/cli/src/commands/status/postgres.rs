//! Names the servers whose PostgreSQL release has known bugs in features that Reeve uses.

use std::collections::BTreeMap;

use reeve_domain::group::updates::bugs::Release;

use super::report::Finding;
use crate::commands::cluster::check::alarms::Level;
use crate::commands::group::views::Group;

/// At most this many servers are named for each release.
const NAMED_MAX: usize = 10;

/// One finding for each release that has bugs, or that could not be checked.
pub fn findings(groups: &[Group]) -> Vec<Finding> {
    let mut servers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for group in groups.iter().filter(|group| !group.fenced) {
        for member in &group.members {
            // The agents of an external group share one server, which is named after the group.
            let name = match group.external {
                Some(_) if member.name != group.primary => continue,
                Some(_) => &group.name,
                None => &member.name,
            };
            servers.entry(&member.postgres_version).or_default().push(name);
        }
    }
    servers.iter().filter_map(|(version, names)| finding(version, names)).collect()
}

fn finding(version: &str, servers: &[&str]) -> Option<Finding> {
    let mut names = servers[..servers.len().min(NAMED_MAX)].join(", ");
    if servers.len() > NAMED_MAX {
        names += &format!(" and {} more", servers.len() - NAMED_MAX);
    }
    let Some(release) = Release::parse(version) else {
        let what = match version {
            "" => format!("not checked on {names}: no version was reported"),
            _ => format!("not checked on {names}: Reeve does not know the bugs of PostgreSQL {version}"),
        };
        return Some(Finding { level: Level::Note, what, fix: "see `reeve group ls`".to_owned() });
    };
    let (first, count) = (release.bugs().next()?, release.bugs().count());
    Some(Finding {
        level: Level::Warning,
        what: format!(
            "PostgreSQL {version} on {names} has known bugs in features that Reeve uses ({count} in all): {}",
            first.effect
        ),
        fix: format!("update to {} or later; see docs/guides/minor-updates.md", release.fixed_in()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_with_bugs_is_a_warning_and_an_unknown_release_is_not_checked() {
        let found = finding("15.18", &["vn-1"; 12]).unwrap();
        assert!(found.level == Level::Warning && found.fix.starts_with("update to 15.20 or later"));
        assert!(
            found.what.starts_with("PostgreSQL 15.18 on vn-1, ") && found.what.contains("vn-1 and 2 more")
        );
        assert!(finding("15.20", &["vn-1"]).is_none());
        for version in ["", "19.0"] {
            assert_eq!(finding(version, &["vn-1"]).unwrap().level, Level::Note);
        }
    }
}
