//! Adds people's names to the principals in tables.

use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_convert::people::People;
use reeve_domain::access::identity::profile;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::Session;

/// After this time a result is printed with the ids alone.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Session {
    /// Adds the person's name and e-mail address if `text` is a person's id, alone or as in `ID: NOTE`. Does nothing
    /// with `--no-headers`, because that output is for scripts.
    pub fn add_name(&self, text: &mut String) {
        let end = text.find(": ").unwrap_or(text.len());
        if profile::is_person(text)
            && !self.globals.no_headers
            && let Some(label) = self.people().and_then(|people| people.label(&text[..end]))
        {
            text.replace_range(..end, &label);
        }
    }

    /// People's names, fetched when the first person is printed. Printing is synchronous, so this blocks.
    fn people(&self) -> Option<&People> {
        let connection = self.connection.get()?;
        let runtime = Handle::try_current().ok()?;
        let may_list = profile::is_person(&connection.credentials.spiffe().to_string());
        let fetch = || tokio::task::block_in_place(|| runtime.block_on(fetch(&connection.api)));
        (may_list && runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
            .then(|| self.people.get_or_init(fetch))
    }
}

/// Fetches all people. Errors are ignored, because nodes of earlier releases lack the call.
async fn fetch(api: &Api) -> People {
    let (mut people, mut next) = (People::default(), Some(People::first_page()));
    while let Some(request) = next {
        next = match tokio::time::timeout(TIMEOUT, api.identities().list_people(request)).await {
            Ok(Ok(page)) => people.add_page(page.into_inner()),
            _ => None,
        };
    }
    people
}
