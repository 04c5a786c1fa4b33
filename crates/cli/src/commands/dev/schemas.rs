//! The schemas of `reeve dev` and `reeve demo`: the examples, and the user's own migration folders.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use reeve_domain::values::Name;
use reeve_local::{Builder, EXAMPLE_CHANNELS, Fleet};
use reeve_schema::{Folder, Layout, Options};

use crate::commands::schema::{PushOptions, layout_parser, push_folder};
use crate::failure::Failure;

/// The channel name to use if `--schema` gives only a folder.
const DEFAULT_CHANNEL: &str = "app";

/// A value of `--schema`.
#[derive(Clone, Debug)]
pub struct SchemaArg {
    channel: String,
    dir: PathBuf,
}

/// How to read the first `--schema`.
#[derive(Clone, Debug, clap::Args)]
pub struct FolderArgs {
    /// The layout of the first --schema, instead of the detected one
    #[arg(long, requires = "schema", value_parser = layout_parser(), ignore_case = true)]
    layout: Option<Layout>,
    /// A file or folder of SQL to run once in each new tenant of the first --schema
    #[arg(long, requires = "schema", value_name = "PATH")]
    seed: Option<PathBuf>,
}

/// A migration folder that has been read and checked.
pub(crate) struct UserSchema {
    pub channel: String,
    folder: Folder,
}

impl UserSchema {
    /// Pushes the folder as `reeve schema push` does.
    pub(crate) async fn push(&self, fleet: &Fleet) -> Result<()> {
        // Let the push replace migrations: with `--persist`, the user may have corrected a migration that failed in
        // an earlier run. A migration that has been applied is never replaced.
        let options = PushOptions { replace: true, ..Default::default() };
        let pushed = push_folder(fleet.api(), &self.channel, &self.folder, &options).await;
        let not_pushed = format!("schema {} was not pushed", self.channel);
        pushed.map(drop).map_err(|failure| anyhow!("{}", failure.doing(not_pushed)))
    }
}

/// Parses `NAME=DIR` or `DIR`.
pub(crate) fn parse(text: &str) -> Result<SchemaArg, String> {
    let named = text.split_once('=');
    let named = named.filter(|(name, _)| !name.contains('/') && !Path::new(text).exists());
    let (channel, dir) = named.unwrap_or((DEFAULT_CHANNEL, text));
    Name::parse(channel).map_err(|error| format!("the name {channel:?} {error}"))?;
    if dir.is_empty() {
        return Err("it names no folder; write NAME=DIR or DIR".to_owned());
    }
    // Expand `~` here. `make` never expands it, and most shells do not expand it after `NAME=`.
    let dir = match (Path::new(dir).strip_prefix("~"), std::env::home_dir()) {
        (Ok(below), Some(home)) => home.join(below),
        _ => dir.into(),
    };
    Ok(SchemaArg { channel: channel.to_owned(), dir })
}

/// Reads every `--schema` folder, so that an invalid folder is reported before the fleet starts.
pub(crate) fn read(args: &[SchemaArg], first: &FolderArgs) -> Result<Vec<UserSchema>, Failure> {
    let mut options = Options { layout: first.layout, seed: first.seed.clone(), ..Options::default() };
    let mut schemas: Vec<UserSchema> = Vec::new();
    for SchemaArg { channel, dir } in args {
        if schemas.iter().any(|schema| schema.channel == *channel) {
            let failure = Failure::usage(format!("two schemas are named {channel}"), "");
            return Err(failure.fix("give each its own name with --schema NAME=DIR"));
        }
        let folder = crate::commands::schema::read(dir, &std::mem::take(&mut options))?;
        for warning in &folder.warnings {
            say!("  warning: {warning}");
        }
        schemas.push(UserSchema { channel: channel.clone(), folder });
    }
    Ok(schemas)
}

/// Has the fleet push the example schemas in `dir`. Without `dir`, it pushes the built-in examples, unless the user has
/// schemas of their `own`. The user's only schema is then the default channel of new tenants.
pub(crate) fn with_examples(mut builder: Builder, dir: Option<&Path>, own: &[SchemaArg]) -> Result<Builder> {
    let Some(dir) = dir else {
        return Ok(if own.is_empty() { builder.builtin_examples() } else { builder });
    };
    let present = EXAMPLE_CHANNELS.into_iter().filter(|channel| dir.join(channel).exists());
    let present: Vec<&str> = present.collect();
    ensure!(
        !present.is_empty(),
        "{} has no folder `ehr` or `ehr-broken`; for your own migrations, use --schema DIR",
        dir.display()
    );
    for channel in present.into_iter().filter(|channel| own.iter().all(|own| own.channel != *channel)) {
        match Folder::read(&dir.join(channel), &Options::default()) {
            Ok(_) => builder = builder.schema(channel, dir.join(channel)),
            Err(error) => say!("  warning: the example {channel} is left out: {error}"),
        }
    }
    Ok(builder)
}
