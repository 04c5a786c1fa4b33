//! What the command line shares with the libraries that do its longer work: the installer, the pool and the import.
//!
//! A library fails with a [`failure::Failure`], and reaches the registry and the user only through a [`Caller`].

mod caller;
pub mod context_file;
pub mod failure;
pub mod files;
pub mod servers;
mod shell;

pub use caller::Caller;
pub use shell::shell_word;
