//! `reeve context`: lists, shows, selects and refreshes contexts.

use std::path::Path;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::commands::cluster::node_status;
use crate::context_file::{self, Contexts};
use crate::failure::{Exit, Failure};
use crate::output::{self, Page, Show, col, cut, pairs, wide};
use crate::session::Session;

#[derive(Debug, Args)]
pub struct ContextArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the contexts
    #[command(after_help = "Examples:\n  reeve context ls\n  reeve context ls -o json")]
    Ls,
    /// Show one context: its nodes and its files
    #[command(
        after_help = "Examples:\n  reeve context get\n  reeve context get hospital -o json\n  eval \"$(reeve context get -o env)\" && curl --cacert \"$CA\" --cert \"$CERT\" --key \"$KEY\" https://console.example"
    )]
    Get {
        /// The context's name; by default the current one
        name: Option<String>,
    },
    /// Set the current context
    #[command(after_help = "Examples:\n  reeve context use dev")]
    Use {
        /// The context's name, as shown by `reeve context ls`
        name: String,
    },
    /// Update the current context with the cluster's node addresses
    ///
    /// Another address, such as a tunnel or a load balancer, is kept if a node of the cluster answers there.
    #[command(after_help = "Examples:\n  reeve context refresh\n  reeve context refresh --context hospital")]
    Refresh,
}

pub async fn run(command: ContextArgs, session: &Session) -> Result<(), Failure> {
    let path = context_file::path()?;
    let mut contexts = Contexts::load(&path)?;
    match command.verb {
        Verb::Ls => session.print(&ContextList::of(&contexts)),
        Verb::Get { name } => {
            let (name, context) = match name {
                None => session.context()?,
                Some(name) => match contexts.contexts.remove(&name) {
                    Some(context) => (name, context),
                    None => return Err(unknown(&name, &path)),
                },
            };
            session.print(&ContextDetails::of(name, context, &contexts))
        }
        Verb::Use { name } => {
            if !contexts.contexts.contains_key(&name) {
                return Err(unknown(&name, &path));
            }
            contexts.current = Some(name.clone());
            contexts.save(&path)?;
            session.print_note(&format!("{name} is the current context"));
            Ok(())
        }
        Verb::Refresh => {
            let (name, mut context) = session.context()?;
            context.nodes = current_addresses(session).await?;
            session.print_note(&format!("{name} now uses {}", context.nodes.join(", ")));
            contexts.contexts.insert(name, context);
            Ok(contexts.save(&path)?)
        }
    }
}

/// The addresses that the nodes advertise. Before them come the addresses in use that also lead to a node, such as a
/// tunnel or a load balancer.
async fn current_addresses(session: &Session) -> Result<Vec<String>, Failure> {
    let request = session.ask(node_status::stale());
    let mut nodes = session.api()?.cluster().get_cluster(request).await?.into_inner().nodes;
    // A removed node is still listed briefly, without an address.
    nodes.retain(|node| !node.api_address.is_empty());
    let (in_use, credentials) = session.endpoints()?;
    let mut addresses = Vec::new();
    for address in in_use {
        if nodes.iter().all(|node| node.api_address != address)
            && let Some(id) = node_status::id_at(&address, &credentials).await
            && nodes.iter().any(|node| node.id == id)
        {
            addresses.push(address);
        }
    }
    addresses.extend(nodes.into_iter().map(|node| node.api_address));
    Ok(addresses)
}

fn unknown(name: &str, path: &Path) -> Failure {
    let why = format!("it is not defined in {}", path.display());
    let failure = Failure::new(Exit::NotFound, format!("there is no context {name}"), why);
    failure.fix("`reeve context ls` shows them")
}

#[derive(Serialize)]
struct ContextDetails {
    name: String,
    current: bool,
    nodes: Vec<String>,
    ca: String,
    cert: String,
    key: String,
}

impl ContextDetails {
    fn of(name: String, context: context_file::Context, contexts: &Contexts) -> ContextDetails {
        ContextDetails {
            current: contexts.current.as_ref() == Some(&name),
            name,
            nodes: context.nodes,
            ca: context.ca.display().to_string(),
            cert: context.cert.display().to_string(),
            key: context.key.display().to_string(),
        }
    }
}

impl Show for ContextDetails {
    fn page(&self) -> Page {
        pairs([
            ("context", self.name.clone()),
            ("current", if self.current { "yes" } else { "no" }.to_owned()),
            ("nodes", self.nodes.join(", ")),
            ("root", self.ca.clone()),
            ("certificate", self.cert.clone()),
            ("key", self.key.clone()),
        ])
    }
}

#[derive(Serialize)]
struct ContextList {
    contexts: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    current: bool,
    nodes: Vec<String>,
    cert: String,
    #[serde(skip)]
    ca: String,
    #[serde(skip)]
    key: String,
}

impl ContextList {
    fn of(contexts: &Contexts) -> ContextList {
        let row = |(name, context): (&String, &context_file::Context)| Row {
            name: name.clone(),
            current: contexts.current.as_ref() == Some(name),
            nodes: context.nodes.clone(),
            cert: context.cert.display().to_string(),
            ca: context.ca.display().to_string(),
            key: context.key.display().to_string(),
        };
        ContextList { contexts: contexts.contexts.iter().map(row).collect() }
    }
}

impl Show for ContextList {
    fn lines(&self) -> Vec<String> {
        output::lines(&self.contexts)
    }

    fn names(&self) -> Vec<String> {
        self.contexts.iter().map(|one| one.name.clone()).collect()
    }

    fn page(&self) -> Page {
        let row = |row: &Row| {
            let mark = if row.current { "*" } else { "" };
            vec![
                mark.to_owned(),
                row.name.clone(),
                row.nodes.join(","),
                row.cert.clone(),
                row.ca.clone(),
                row.key.clone(),
            ]
        };
        output::table(
            [col(""), col("NAME"), cut("NODES"), cut("CERTIFICATE"), wide("ROOT"), wide("KEY")],
            self.contexts.iter().map(row),
        )
    }
}
