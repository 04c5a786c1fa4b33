//! The `reeve` command line. It parses arguments, calls the client or a library, and prints the result.
//!
//! ```text
//! program ─► app ─► commands/NOUN   each noun's arguments, calls and views
//!                      ├─► args       options and parsers that several commands share
//!                      ├─► session    the selected context, its identity and its connection
//!                      ├─► connect    logins for a tenant's database
//!                      ├─► transfer   sends a dump to an agent, or receives one
//!                      ├─► driver     runs one job for each of many tenants
//!                      ├─► wait       follows an operation until it ends
//!                      └─► output     tables, JSON, YAML and shell variables
//! ```
//! In `reeve tenant ls`, `tenant` is the noun and `ls` is the verb. The table in `verbs` has one row for each verb,
//! with its formats and aliases. The shared modules import nothing from `commands`.
//!
//! Results go to standard output; messages, progress and errors to standard error.

/// Prints a line on standard output. Unlike `println!`, it ignores a closed pipe, so that the command can finish and
/// clean up.
macro_rules! say {
    ($($what:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($what)*)));
    }};
}

pub mod app;
mod args;
pub mod commands;
mod connect;
mod driver;
mod help;
pub mod output;
mod problems;
pub mod program;
#[cfg(test)]
mod reference;
mod session;
mod signals;
mod transfer;
mod verbs;
mod wait;

use reeve_cli_core::files;
pub use reeve_cli_core::{context_file, failure};
