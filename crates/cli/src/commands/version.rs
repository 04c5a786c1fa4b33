//! `reeve version`.

use serde::Serialize;

use crate::failure::Failure;
use crate::output::{Page, Show};
use crate::session::Session;

#[derive(Serialize)]
struct Version {
    version: &'static str,
    commit: &'static str,
}

impl Show for Version {
    fn page(&self) -> Page {
        format!("reeve {} (commit {})", self.version, self.commit).into()
    }
}

pub fn run(session: &Session) -> Result<(), Failure> {
    session.print(&Version { version: env!("CARGO_PKG_VERSION"), commit: env!("REEVE_BUILD_COMMIT") })
}
