//! The flags that describe a migration folder and what its files may do. A push, a rehearsal and a preview all have them.

use std::path::{Path, PathBuf};

use clap::Args;
use reeve_client::v1;
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_schema::roles::RoleMap;
use reeve_schema::{Folder, Layout, Options};

use super::declared::Declared;
use super::history::HistoryArgs;
use super::option_args::OptionArgs;
use super::push::{self, layout_parser};
use super::tool_args::ToolArgs;
use super::upload::PushOptions;
use super::{current_user, passwords, warnings};
use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub(super) struct FolderArgs {
    /// A file or folder of SQL to run once in each new tenant
    ///
    /// Without this flag, the channel keeps its current seeds.
    #[arg(long, value_name = "PATH", value_hint = clap::ValueHint::AnyPath)]
    seed: Option<PathBuf>,
    /// Remove the channel's seeds
    #[arg(long, conflicts_with = "seed")]
    remove_seeds: bool,
    /// The folder's layout
    ///
    /// The first push detects the layout. Later pushes use the channel's layout by default.
    #[arg(long, value_parser = layout_parser(), ignore_case = true)]
    layout: Option<Layout>,
    /// Replace versions that were changed or removed, or change the layout
    ///
    /// This works only if no tenant has applied the affected versions.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    pub(super) history: HistoryArgs,
    /// Allow large objects in the channel's tenants from now on
    ///
    /// For an existing tenant, this takes effect with its next migration.
    #[arg(long)]
    large_objects: bool,
    #[command(flatten)]
    tool: ToolArgs,
    #[command(flatten)]
    options: OptionArgs,
}

impl FolderArgs {
    pub(super) fn declared(from: &Declared) -> FolderArgs {
        FolderArgs {
            seed: from.seed.clone(),
            remove_seeds: from.seed.is_none(),
            layout: from.layout,
            replace: false,
            history: HistoryArgs::default(),
            large_objects: from.large_objects,
            tool: ToolArgs::declared(from),
            options: OptionArgs::declared(from),
        }
    }

    /// Reads the folder, and prints its warnings. `channel` has only default values if it has never been pushed.
    pub(super) fn read(
        &self,
        session: &Session,
        channel: &v1::SchemaChannel,
        dir: &Path,
    ) -> Result<Folder, Failure> {
        let inherited = match self.layout {
            Some(_) => None,
            None => channel_layout(&channel.layout)?,
        };
        let options = Options {
            layout: self.layout.or(inherited),
            seed: self.seed.clone(),
            roles: RoleMap::new(&self.options.merged(channel).roles),
            bootstrap: self.options.bootstrap.clone(),
            ..self.tool.options(channel)
        };
        let mut folder = push::read(dir, &options).map_err(|failure| match inherited {
            Some(layout) => Failure {
                what: format!("{} as {layout}, the layout of channel {}", failure.what, channel.name),
                ..failure
            },
            None => failure,
        })?;
        let pushed: Vec<&str> = channel.versions.iter().map(|version| version.name.as_str()).collect();
        folder.follow_order(&pushed);
        for warning in &folder.warnings {
            session.print_note(&format!("warning: {warning}"));
        }
        Ok(folder)
    }

    /// How the folder is pushed to the channel, or to a private copy of it.
    pub(super) async fn push_options<'a>(
        &self,
        session: &'a Session,
        channel: &v1::SchemaChannel,
        folder: &'a Folder,
    ) -> Result<PushOptions<'a>, Failure> {
        let mut merged = self.options.merged(channel);
        // Until the cluster is upgraded, new tenants get a version at once anyway, and the option cannot be stored.
        if merged.new_tenants_at_once
            && session.cluster_version().await.is_ok_and(|version| version < RELEASE_0_5)
        {
            merged.new_tenants_at_once = false;
        }
        // Older agents cannot run some folders, such as those in the Atlas layout. The registry never sends a channel
        // that has options to an older agent. So for such a folder, send the options even if they all have default
        // values.
        let needs_options = channel.options.is_some()
            || merged != Default::default()
            || folder.bootstrap.is_some()
            || !self.tool.options(channel).histories.is_empty()
            || matches!(folder.layout, Layout::Atlas | Layout::Hasura);
        let (search_path, history_table) = self.tool.settings(folder.layout, channel)?;
        Ok(PushOptions {
            request_id: None,
            timeout: session.flags().timeout,
            reason: &session.flags().reason,
            replace: self.replace,
            changes: self.history.changes(folder, channel)?,
            remove_seeds: self.remove_seeds,
            large_objects: self.large_objects,
            search_path,
            history_table,
            channel: needs_options.then_some(merged),
        })
    }

    /// Warns of statements that will not have their full effect, and refuses those that need the user's consent.
    /// `added` names the versions that are new to the channel.
    pub(super) fn review(
        &self,
        session: &Session,
        channel: &v1::SchemaChannel,
        folder: &Folder,
        added: &[String],
        dry_run: bool,
    ) -> Result<(), Failure> {
        let secrets = self.tool.secrets().into_iter().chain(passwords::consequence(folder, channel));
        session.check_consequences(&Vec::from_iter(secrets), dry_run)?;
        let merged = self.options.merged(channel);
        let is_remapped = channel.options.as_ref().is_none_or(|options| options.roles != merged.roles);
        warnings::about_roles(session, folder, added, &merged, is_remapped)?;
        warnings::about_statistics(session, folder, added);
        session.check_consequences(current_user::consequence(folder, channel).as_slice(), dry_run)
    }
}

/// Parses the channel's stored layout. Returns `None` if the channel has not been pushed.
fn channel_layout(layout: &str) -> Result<Option<Layout>, Failure> {
    if layout.is_empty() {
        return Ok(None);
    }
    let unknown = |_| {
        Failure::error(format!("this program does not know the channel's layout, {layout}"), "")
            .fix("upgrade reeve")
    };
    layout.parse().map(Some).map_err(unknown)
}
