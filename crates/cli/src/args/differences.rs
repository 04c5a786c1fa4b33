//! `--accept-differences`: lets a command that loads a database go on although the copy is not exact.

use clap::Args;

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct DifferencesArgs {
    /// Go on although some definitions or rows do not come back the same. Run without it first, to see which
    #[arg(long)]
    pub accept_differences: bool,
}
