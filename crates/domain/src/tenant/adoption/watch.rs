//! Decides whether a tenant's old logins are known to be unused. That takes a whole period of watching.

use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::Stamp;

/// An old login is unused once it has been watched for this long, and has had no session.
pub const PERIOD_MS: u64 = 300_000;

/// What the agent knows of one old login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sighting {
    pub role: String,
    pub last_seen: Option<Stamp>,
    /// Since when the agent has watched without a break.
    pub watch_start: Option<Stamp>,
    /// When the database last had a session that ended before the agent could see its login.
    pub last_unknown: Option<Stamp>,
}

impl Sighting {
    pub fn is_in_use(&self, now: Stamp) -> bool {
        left_ms(self.last_seen, now) > 0
    }

    fn unwatched_ms(&self, now: Stamp) -> u64 {
        left_ms(self.watch_start.or(Some(now)), now)
    }
}

/// Why these logins of one tenant may still be in use, and how long it takes to know. `None` if they are unused.
pub fn why_maybe_in_use(logins: &[Sighting], now: Stamp) -> Option<String> {
    let in_use: Vec<&str> =
        logins.iter().filter(|one| one.is_in_use(now)).map(|one| one.role.as_str()).collect();
    let longest =
        |left: fn(&Sighting, Stamp) -> u64| logins.iter().map(|one| left(one, now)).max().unwrap_or(0);
    let seen = longest(|one, now| left_ms(one.last_seen, now));
    let unknown = longest(|one, now| left_ms(one.last_unknown, now));
    let unwatched = longest(Sighting::unwatched_ms);
    let why = match in_use.as_slice() {
        [one] => format!("the old login {one} was in use in the last five minutes"),
        [_, ..] => format!("the old logins {} were in use in the last five minutes", some_names(&in_use)),
        [] if unknown > 0 => {
            "a session in the last five minutes was too short to see whether an old login had it".into()
        }
        [] if unwatched > 0 => "the old logins have not been watched for five minutes without a break".into(),
        [] => return None,
    };
    let seconds = seen.max(unknown).max(unwatched).div_ceil(1_000);
    Some(format!("{why}; {} min {} s of watching are left", seconds / 60, seconds % 60))
}

/// The consequence of sealing a tenant. `logins` is an error if the agent did not answer.
pub fn consequence(slug: &str, logins: Result<&[Sighting], &str>, now: Stamp) -> Option<Consequence> {
    let why = match logins {
        Ok(logins) => why_maybe_in_use(logins, now)?,
        Err(why) => format!("the old logins were not checked: {why}"),
    };
    Some(Kind::OldLoginInUse.because(format!("{slug}: {why}")))
}

/// How much is left of the period that began at `start`.
fn left_ms(start: Option<Stamp>, now: Stamp) -> u64 {
    start.map_or(0, |start| PERIOD_MS.saturating_sub(now.millis_since(start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Stamp = Stamp(1_000_000);

    #[test]
    fn a_login_is_unused_only_after_a_whole_period_without_a_session() {
        let ago = |seconds: u64| Some(Stamp(NOW.0 - seconds * 1_000));
        for (last_seen, watch_start, last_unknown, expected) in [
            (None, ago(300), None, None),
            (ago(300), ago(900), ago(300), None),
            (None, ago(10), None, Some(("not been watched", "4 min 50 s"))),
            (None, None, None, Some(("not been watched", "5 min 0 s"))),
            (ago(299), ago(900), None, Some(("app was in use", "0 min 1 s"))),
            (ago(200), ago(60), None, Some(("app was in use", "4 min 0 s"))),
            (None, ago(900), ago(120), Some(("too short", "3 min 0 s"))),
        ] {
            let login = Sighting { role: "app".to_owned(), last_seen, watch_start, last_unknown };
            match (why_maybe_in_use(&[login], NOW), expected) {
                (Some(text), Some((why, left))) => {
                    assert!(text.contains(why) && text.contains(left), "{text}")
                }
                (found, expected) => {
                    assert!(found.is_none() && expected.is_none(), "{found:?}, {expected:?}")
                }
            }
        }
    }

    #[test]
    fn a_silent_agent_is_a_consequence_and_a_tenant_without_old_logins_has_none() {
        assert!(consequence("acme", Err("no answer"), NOW).is_some());
        assert_eq!(consequence("acme", Ok(&[]), NOW), None);
    }
}
