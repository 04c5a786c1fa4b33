//! The output of `reeve setup`: the new cluster's details, the root key to keep, and the commands to run next.

use std::path::PathBuf;

use reeve_client::v1;
use reeve_installer::machine::Machine;
use serde::Serialize;

use crate::failure::Failure;
use crate::files;
use crate::output::{Page, Show, pairs};

/// This type does not implement `Debug`, because it holds the root key.
#[derive(Serialize)]
pub(super) struct Summary {
    cluster: String,
    node: String,
    console: String,
    region: String,
    group: String,
    store: String,
    context_file: PathBuf,
    root_key_file: PathBuf,
    /// `None` if `root_key_file` was removed after the cluster switched to another key provider.
    root_key: Option<String>,
    #[serde(skip)]
    is_taken_over: bool,
}

impl Summary {
    pub(super) fn new(
        machine: &Machine,
        cluster: String,
        group: v1::Group,
        store: String,
    ) -> Result<Summary, Failure> {
        let key_file = machine.root_key();
        Ok(Summary {
            cluster,
            node: machine.advertised().api,
            console: machine.console_url(),
            is_taken_over: group.taken_over.is_some(),
            region: group.region,
            group: group.name,
            store,
            context_file: machine.account.context_file.clone(),
            root_key_file: key_file.to_owned(),
            root_key: key_file.exists().then(|| files::read_text(key_file)).transpose()?,
        })
    }
}

impl Show for Summary {
    fn page(&self) -> Page {
        let mut page = pairs([
            ("cluster", self.cluster.clone()),
            ("node", self.node.clone()),
            ("console", format!("{}  sign in with `reeve console`", self.console)),
            ("region", self.region.clone()),
            ("group", self.group.clone()),
            ("backups", self.store.clone()),
            ("your context", self.context_file.display().to_string()),
        ]);
        if let Some(key) = &self.root_key {
            page = page.and(format!(
                "Save this root key outside this machine and the backup store. No backup can be read without it.\n\
                 \n  {key}\n\n\
                 The key is also in {}. `reeve recover --key-file` accepts a file that holds just the key.",
                self.root_key_file.display()
            ));
        }
        let next = match self.is_taken_over {
            true => {
                "Next, make the server's databases tenants:\n  reeve tenant adopt --databases '*' --dry-run\n\
                 To undo the takeover, run `reeve host give-back`."
            }
            false => {
                "Next, push your migrations and create a tenant:\n  reeve schema push app prisma/migrations\n  \
                 reeve tenant create bach-mai --domain bach-mai.example\n\
                 To import your existing databases, see docs/start/existing-databases.md."
            }
        };
        page.and(format!(
            "To get alerts in Slack, or by email, pagerduty, alertmanager or webhook, run:\n  \
             reeve alert receiver add slack\n{next}"
        ))
    }
}
