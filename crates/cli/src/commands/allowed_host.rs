//! `reeve allowed-host`: manages the list of hosts to which webhooks and change streams may send data.

use clap::{Args, Subcommand};
use reeve_client::v1;
use serde::Serialize;

use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::{Page, Show, col, lines, table};
use crate::session::Session;

#[derive(Debug, Args)]
pub struct AllowedHostArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Allow webhooks and change streams to send to these hosts
    #[command(
        after_help = "Examples:\n  reeve allowed-host add billing.example.com\n  reeve allowed-host add nats.example.com:4333 '*.erp.example.com'"
    )]
    Add(Change),
    /// List the allowed hosts
    #[command(after_help = "Examples:\n  reeve allowed-host ls")]
    Ls,
    /// Remove hosts from the list, which pauses deliveries to them
    #[command(after_help = "Examples:\n  reeve allowed-host rm billing.example.com")]
    Rm(Change),
}

#[derive(Debug, Args)]
struct Change {
    /// HOST, HOST:PORT, HOST:* or loopback.
    ///
    /// HOST without a port means the default port of the URL's scheme. HOST may be *.DOMAIN.
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: AllowedHostArgs, session: &Session) -> Result<(), Failure> {
    let (add, remove, trial) = match args.verb {
        Verb::Add(change) => (change.hosts, Vec::new(), change.trial),
        Verb::Rm(change) => (Vec::new(), change.hosts, change.trial),
        Verb::Ls => {
            let request = session.ask(v1::GetAllowedHostsRequest::default());
            let hosts = session.api()?.webhooks().get_allowed_hosts(request).await?.into_inner().hosts;
            return session.print(&Hosts { hosts });
        }
    };
    let request = session.ask(v1::ChangeAllowedHostsRequest {
        request_id: session.request_id(),
        add,
        remove,
        validate_only: trial.dry_run,
    });
    let changed = session.api()?.webhooks().change_allowed_hosts(request).await;
    let changed =
        changed.map_err(|status| Failure::from(status).doing("the allowed hosts were not changed"))?;
    let hosts = changed.into_inner().hosts;
    trial.print(session, "these hosts would be allowed".to_owned(), Hosts { hosts })
}

#[derive(Serialize)]
struct Hosts {
    hosts: Vec<String>,
}

impl Show for Hosts {
    fn lines(&self) -> Vec<String> {
        let objects = self.hosts.iter().map(|host| serde_json::json!({ "host": host }));
        lines(&objects.collect::<Vec<_>>())
    }

    fn names(&self) -> Vec<String> {
        self.hosts.clone()
    }

    fn page(&self) -> Page {
        table([col("HOST")], self.hosts.iter().map(|host| vec![host.clone()]))
    }
}
