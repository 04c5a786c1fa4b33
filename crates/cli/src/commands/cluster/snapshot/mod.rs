//! `reeve cluster snapshot` and `reeve cluster recover`: back up and restore the registry itself.
//!
//! Only `snapshot save` contacts a node. The other commands work offline. They run `reeve-registry snapshot …`,
//! because the CLI does not link the code that reads the Raft log and the archive. `reeve-registry` is installed next
//! to this program.

mod merged_records;
mod offline;
pub mod recover;
mod restore;
mod save;
mod source;
mod verify;

use clap::Subcommand;

use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub enum Verb {
    Save(save::Save),
    Verify(verify::Verify),
    Restore(restore::Restore),
}

pub async fn run(verb: Verb, session: &Session) -> Result<(), Failure> {
    match verb {
        Verb::Save(args) => save::run(args, session).await,
        Verb::Verify(args) => verify::run(args, session),
        Verb::Restore(args) => restore::run(args, session),
    }
}
