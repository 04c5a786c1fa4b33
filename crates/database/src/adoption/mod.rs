//! Makes an existing database a tenant's, where it is, and gives it back.
//!
//! Adoption renames roles inside the database: the tenant's roles take the place of the old roles as owners, in grants
//! and in policies. Each old role first becomes a member of the role that replaces it, so it never loses a privilege.
//! A tenant's role is never made a member of an old role, which may own other customers' databases.
//!
//! | Module | Job |
//! |---|---|
//! | `survey`, `objects` | Read the database, its objects and the server's roles |
//! | `renaming` | Decides which role replaces which, in both directions |
//! | `review`, `obstacles`, `history` | Find the obstacles, and describe the changes |
//! | `record`, `settings` | Keep the former owners, grants and settings on the server |
//! | `take_over`, `release` | Change the database, one object at a time with `apply` |
//! | `catch_up` | Follows what the old logins change afterwards |
//! | `logins` | Lists the old logins, and seals the database |
//! | `restore` | Makes a restored database fit for the old logins |

mod apply;
mod catch_up;
mod history;
mod logins;
mod objects;
mod obstacles;
mod record;
mod release;
mod renaming;
mod restore;
mod review;
mod settings;
mod survey;
mod take_over;

pub use self::catch_up::{catch_up, follow_history, follow_history_for_release};
pub use self::logins::{OldLogin, end_old_sessions, old_logins, old_sessions, seal, set_admission};
pub use self::release::release;
pub use self::restore::{create_options, prepare_swap};
pub use self::review::{Request, Review, review};
pub(crate) use self::settings::record_settings;
pub use self::survey::databases;
pub use self::take_over::{Kept, take_over};

/// The error code for a database that cannot be adopted, or released, as it is.
pub const REFUSED: &str = "ADOPTION_REFUSED";
