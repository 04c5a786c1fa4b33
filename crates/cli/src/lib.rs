//! The `reeve` command line: one module per noun, each a thin layer over the client.
//!
//! ```text
//! program ─► app ─► tenant · schema · op · group · cluster · audit · context · dev · …
//!                      ├─► args      options and parsers that several commands share
//!                      ├─► session   the selected context, its identity and its connection
//!                      ├─► wait      follows an operation until it ends
//!                      └─► output    tables, JSON, YAML and shell variables
//! ```
//! Results go to standard output; messages, progress and errors to standard error.

/// A line on standard output. Nobody listening is no reason to stop, nor to panic as `println!` does: there is work to end.
macro_rules! say {
    ($($what:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($what)*)));
    }};
}

mod alert;
mod allowed_host;
pub mod app;
mod approval;
mod args;
pub mod audit;
mod backup;
mod bench;
mod ca;
mod cdc;
mod cluster;
mod completion;
mod compliance;
mod config_export;
mod connect;
mod context;
pub mod context_file;
mod debug;
pub mod demo;
pub mod dev;
mod doctor;
mod encryption;
mod explain;
pub mod failure;
mod files;
mod group;
mod help;
mod host;
mod identity;
mod integrity;
mod isolation;
mod key;
mod maintain;
mod mask;
mod op;
pub mod output;
mod policy;
mod principal;
pub mod program;
#[cfg(test)]
mod reference;
mod region;
mod resolve;
mod rollout;
mod schema;
mod secret;
mod session;
mod status;
mod tenant;
mod top;
mod version;
mod wait;
mod webhook;
