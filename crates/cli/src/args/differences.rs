//! The flags that let a command continue even if the database that it loaded differs from the source.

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
    /// The value for a request's `accept_differences`. Either flag sets it, because a node older than 0.4 reads only
    /// that field.
    pub fn accepts_any(self) -> bool {
        self.accept_differences || self.accept_row_differences
    }
}
