//! Chooses a tenant's schema channel when `--channel` is not given.

use crate::commands::schema;
use crate::failure::Failure;
use crate::session::Session;

/// The default for a new tenant, if this channel exists.
pub(super) const PREFERRED: &str = "ehr";

/// The channel for a new tenant: [`PREFERRED`] if that channel exists, and otherwise the only channel.
pub(super) async fn for_new_tenant(session: &Session) -> Result<String, Failure> {
    // Ignore an error from listing the channels, because a caller that can create tenants may lack that permission.
    // The registry validates the chosen channel anyway.
    preferred_or_only(&names(session).await.unwrap_or_default())
}

/// The channel for a database that already has a schema. Fails unless there is exactly one channel, because only the
/// operator knows which channel matches the schema.
pub(super) async fn for_existing_database(session: &Session) -> Result<String, Failure> {
    only(&names(session).await?)
}

async fn names(session: &Session) -> Result<Vec<String>, Failure> {
    Ok(schema::list(session).await?.schemas.into_iter().map(|channel| channel.name).collect())
}

fn preferred_or_only(names: &[String]) -> Result<String, Failure> {
    match names.is_empty() || names.iter().any(|name| name == PREFERRED) {
        true => Ok(PREFERRED.to_owned()),
        false => only(names),
    }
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
    use super::*;

    #[test]
    fn the_default_is_the_preferred_channel_or_the_only_channel() {
        let all = ["app", "lab", "ehr"].map(str::to_owned);
        assert_eq!(preferred_or_only(&[]).unwrap(), "ehr");
        assert_eq!(preferred_or_only(&all[..1]).unwrap(), "app");
        assert_eq!(preferred_or_only(&all[..2]).unwrap_err().why, "there are several: app, lab");
        assert_eq!(preferred_or_only(&all).unwrap(), "ehr");
        assert_eq!(only(&all).unwrap_err().fix, "add --channel NAME");
        assert_eq!(only(&[]).unwrap_err().why, "there is none yet");
    }
}
