//! Plans how Reeve takes over a running PostgreSQL server in place.

mod stored;
mod survey;

pub use stored::{FORMAT, FORMER_DIR, INHERITED_DIR, Inherited, KeptCertificate, Origin};
pub use survey::{Request, Setting, Survey};
