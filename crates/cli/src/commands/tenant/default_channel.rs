//! Chooses a tenant's schema channel when `--channel` is not given.

use reeve_convert::default_channels;

use crate::commands::schema;
use crate::failure::Failure;
use crate::session::Session;

/// The channel for a new tenant: the only pushed channel, or else the only channel.
pub(crate) async fn for_new_tenant(session: &Session) -> Result<String, Failure> {
    only(&default_channels(&schema::list(session).await?.schemas))
}

/// The channel for a database that Reeve has migrated before. Fails unless there is exactly one channel, because only
/// the operator knows which channel matches the schema.
pub(super) async fn for_existing_database(session: &Session) -> Result<String, Failure> {
    let channels = schema::list(session).await?.schemas;
    only(&channels.into_iter().map(|channel| channel.name).collect::<Vec<_>>())
}

fn only(names: &[String]) -> Result<String, Failure> {
    let what = "no schema channel was chosen";
    match names {
        [name] => Ok(name.clone()),
        [] => {
            Err(Failure::usage(what, "there is none yet")
                .fix("create one with `reeve schema push CHANNEL DIR`"))
        }
        _ => Err(Failure::usage(what, format!("there are several: {}", names.join(", ")))
            .fix("add --channel NAME")),
    }
}

#[cfg(test)]
mod tests {
    use reeve_client::v1;

    use super::*;

    #[test]
    fn the_default_is_the_only_pushed_channel_or_the_only_channel() {
        for (folders, pushed, expected) in [
            ("ehr ehr-broken", "app", Ok("app")),
            ("lab", "", Ok("lab")),
            ("ehr ehr-broken", "", Err("there are several: ehr, ehr-broken")),
            ("ehr", "app lab", Err("there are several: app, lab")),
            ("", "app ehr", Err("there are several: app, ehr")),
            ("", "", Err("there is none yet")),
        ] {
            let mut all = Vec::new();
            for (names, pushed) in [(folders, false), (pushed, true)] {
                for name in names.split_whitespace() {
                    all.push(v1::SchemaSummary { name: name.to_owned(), pushed, ..Default::default() });
                }
            }
            let chosen = only(&default_channels(&all));
            assert_eq!(chosen.as_deref().map_err(|failure| failure.why.as_str()), expected);
        }
    }
}
