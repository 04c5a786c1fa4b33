//! Adds a person's name wherever a table shows that person's principal id.

use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_convert::people::People;
use reeve_domain::access::identity::profile;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::Session;

/// How long to wait for each page of names. A person whose name did not arrive in time is printed as a plain id.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Session {
    /// If `text` is a person's id, or has the form `ID: NOTE`, adds the person's name and e-mail address to the id.
    /// Does nothing with `--no-headers`, because that output is for scripts.
    pub fn add_name(&self, text: &mut String) {
        let end = text.find(": ").unwrap_or(text.len());
        if profile::is_person(text)
            && !self.globals.no_headers
            && let Some(label) = self.people().and_then(|people| people.label(&text[..end]))
        {
            text.replace_range(..end, &label);
        }
    }

    /// Returns people's names, and fetches them on first use. The fetch blocks the thread, because the code that
    /// prints is synchronous.
    fn people(&self) -> Option<&People> {
        let connection = self.connection.get()?;
        let runtime = Handle::try_current().ok()?;
        let may_list = profile::is_person(&connection.credentials.spiffe().to_string());
        let fetch = || tokio::task::block_in_place(|| runtime.block_on(fetch(&connection.api)));
        (may_list && runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
            .then(|| self.people.get_or_init(fetch))
    }
}

/// Fetches all people. Errors are ignored, because the names only decorate the output.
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
