//! `--accept-differences`: lets a command continue even if the database that it loaded differs from the source.

use clap::Args;

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct DifferencesArgs {
    /// Continue even if the loaded definitions or rows differ from the source.
    ///
    /// Run the command without this flag first, to see the differences.
    #[arg(long)]
    pub accept_differences: bool,
}
