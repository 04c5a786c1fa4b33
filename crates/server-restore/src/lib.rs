//! Restores a group's whole PostgreSQL server from its WAL archive into a folder, with pgBackRest and no registry.
//!
//! A caller creates a [`Target`], and awaits [`Target::restore`]. The caller must then call [`Target::clean_up`], even
//! if the restore failed or its future was dropped.

mod checks;
mod error;
mod replay;
mod restore;
mod tablespaces;
mod target;

pub use error::Error;
pub use replay::SUPERUSER;
pub use restore::{Request, Server, Step, find_programs};
pub use target::Target;
