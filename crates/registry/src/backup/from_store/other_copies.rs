//! Lists the other recorded places of the store that a recovery reads, to find one that has newer data.

use std::time::Duration;

use reeve_domain::State;
use reeve_domain::backup::{Backup, Store};
use reeve_domain::cluster::registry_restore::other_copies::{self, Holdings};
use reeve_domain::cluster::registry_restore::recovery_store::{Inventory, Note};
use reeve_storage::backup::pgbackrest::ROOT;
use reeve_storage::store::Location;

use super::{Request, inventory, open};
use crate::api::keys_aad;
use crate::keys::{KeyProvider, KeyRing};

/// A place that gives no first answer within this time counts as lost. The listing itself has no limit.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(10);

/// Returns the URLs of the places that are ahead of `given`. Adds a note for each of them, and for each place that
/// cannot be read.
pub(super) async fn ahead(
    request: &Request,
    root: &KeyRing,
    state: &State,
    recorded: &Store,
    given: Holdings<'_>,
    notes: &mut Vec<Note>,
) -> Vec<String> {
    let s3 = request.s3.as_ref().filter(|_| !request.url.starts_with("file://"));
    let mut ahead = Vec::new();
    for place in other_copies::places(state, recorded, &request.url, s3) {
        let url = &place.url;
        match list(root, state, recorded, place).await {
            Ok((inventory, newer)) => {
                let other = Holdings { inventory: &inventory, newer: &newer };
                if other_copies::is_ahead(state, recorded, other, given) {
                    let what = format!("{url} has newer WAL or backups than this store");
                    notes.push(Note::new(what, "to get the newest rows, recover from there"));
                    ahead.push(url.clone());
                }
            }
            Err(why) => {
                notes.push(Note::new(format!("not checked: whether {url} has newer rows: {why}"), ""));
            }
        }
    }
    ahead
}

async fn list(
    root: &KeyRing,
    state: &State,
    recorded: &Store,
    place: &Store,
) -> Result<(Inventory, Vec<Backup>), String> {
    let sealed = place.s3.as_ref().and_then(|s3| s3.keys.as_ref());
    let plain = sealed.map(|sealed| root.open(sealed, &keys_aad(&place.name, &place.url))).transpose();
    let keys = plain.map_err(|error| error.to_string())?.map(|plain| {
        let text = String::from_utf8_lossy(&plain);
        let (access, secret) = text.split_once('\n').unwrap_or_default();
        (access.to_owned(), secret.to_owned())
    });
    let store = open(&Location::parse(&place.url)?, place.s3.as_ref(), keys).map_err(|error| error.what)?;
    let answer = tokio::time::timeout(FIRST_ANSWER_MAX, reeve_storage::backup::folders(&store, ROOT)).await;
    answer.map_err(|_| "it does not answer")?.map_err(|error| error.what)?;
    let found = inventory::take(&store, &place.url).await.map_err(|error| error.what)?;
    if found.archives.is_empty() && found.backups.is_empty() {
        return Err("it is empty, or not mounted".to_owned());
    }
    let newer = inventory::newer_backups(&store, &recorded.name, root, state, &found, &mut Vec::new()).await;
    Ok((found, newer.map_err(|error| error.what)?))
}
