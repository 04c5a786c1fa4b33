//! `reeve host`: sets up a machine as a registry node or a database host, from one invitation, and gives a
//! taken-over server back.

pub(crate) mod external;
mod give_back;
pub(crate) mod invite;
mod join;
pub(crate) mod machine;
mod server_url;
pub(crate) mod takeover;

use clap::{Args, Subcommand};

use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Host {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Write an invitation that lets a new host join the cluster
    #[command(subcommand)]
    Invite(invite::Invite),
    Join(join::Join),
    GiveBack(give_back::GiveBackArgs),
}

pub async fn run(host: Host, session: &Session) -> Result<(), Failure> {
    match host.verb {
        Verb::Invite(args) => invite::run(args, session).await,
        Verb::Join(args) => join::run(&args, session),
        Verb::GiveBack(args) => give_back::run(args, session).await,
    }
}
