//! Plans how Reeve takes over a running PostgreSQL server in place.
//!
//! ```text
//! Survey + Request ──► plan ──► changes, obstacles, consequences   (for the operator)
//!                           └─► Inherited, Origin                  (stored for the agent)
//! ```

mod listen;
mod obstacles;
mod plan;
pub mod rules;
mod settings;
mod stored;
mod survey;

pub use obstacles::Obstacle;
pub use plan::{Plan, plan};
pub use settings::is_owned;
pub use stored::{FORMAT, FORMER_DIR, INHERITED_DIR, Inherited, KeptCertificate, Origin};
pub use survey::{Request, Setting, Survey};
