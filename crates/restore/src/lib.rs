//! Restores a group's whole PostgreSQL server from its WAL archive into a folder, with pgBackRest and no registry.
//!
//! A caller creates a [`Target`], and awaits [`Target::restore`]. However that ends, also if it is dropped, the caller
//! then calls [`Target::clean_up`].

mod checks;
mod error;
mod replay;
mod restore;
mod target;

pub use error::Error;
pub use replay::SUPERUSER;
pub use restore::{Request, Server, Step};
pub use target::Target;
