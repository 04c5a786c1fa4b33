//! Arguments that locate a snapshot: a local file or an S3 bucket.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// A file from `reeve cluster snapshot save`, or s3://bucket/prefix/NAME
    ///
    /// Without NAME, s3://bucket/prefix selects the newest backup under that prefix.
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// S3 settings: a node's registry.toml, or any file with a `[backup.s3]` section
    ///
    /// The REEVE_REGISTRY_BACKUP__S3__… environment variables override the settings in the file.
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
}

impl SourceArgs {
    /// A snapshot in a local file.
    pub(super) fn file(file: &Path) -> SourceArgs {
        SourceArgs { source: file.to_owned(), settings: None }
    }

    pub(super) fn shown(&self) -> String {
        self.source.display().to_string()
    }

    /// The arguments for `reeve-registry snapshot`.
    pub(super) fn to_args(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec!["--file".into(), self.source.clone().into()];
        if let Some(settings) = &self.settings {
            arguments.extend(["--settings".into(), settings.clone().into()]);
        }
        arguments
    }
}
