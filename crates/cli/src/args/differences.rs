//! Flags for commands that copy a database. They let the command continue even if the copy differs from the source.

use clap::Args;

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct DifferencesArgs {
    /// Continue even if definitions or extensions differ from the source. Rows must still match.
    ///
    /// Run the command without this flag first, to see the differences.
    #[arg(long)]
    accept_differences: bool,
    /// Continue even if rows or large objects differ or are missing. Includes --accept-differences.
    #[arg(long)]
    pub accept_row_differences: bool,
}

impl DifferencesArgs {
    /// The value for a request's `accept_differences` field. `--accept-row-differences` also sets this field, because
    /// a registry node older than release 0.4 does not know the separate field for rows.
    pub fn accepts_any(self) -> bool {
        self.accept_differences || self.accept_row_differences
    }
}
