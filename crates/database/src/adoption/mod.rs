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
//! | `gains` | Finds what an old login would gain from the roles that are mapped with its own |
//! | `review`, `obstacles`, `history` | Find the obstacles, and describe the changes |
//! | `record`, `settings` | Keep the former owners, grants and settings on the server |
//! | `take_over`, `release` | Change the database, one object at a time with `apply` |
//! | `catch_up` | Follows what the old logins change afterwards |
//! | `old_tool` | Lets the team's migration tool go on working |
//! | `other_owners` | Leaves the later objects of other old logins with their owners |
//! | `logins` | Lists the old logins, and seals the database |
//! | `session_counts` | Counts the sessions of unsealed databases |
//! | `poolers` | Finds the logins and functions with which a pooler looks up passwords |
//! | `consumers` | Finds the logins that sealing spares, because they read a replication slot |
//! | `restore` | Makes a restored database fit for the old logins |
//! | `copies` | Hands an administrator's copies of the database to the former owners |
//! | `conversion` | Follows the change of the agent's account when an external server is taken over |

mod apply;
mod catch_up;
mod consumers;
mod conversion;
mod copies;
mod gains;
mod history;
mod logins;
mod objects;
mod obstacles;
mod old_tool;
mod other_owners;
mod poolers;
mod record;
mod release;
mod renaming;
mod restore;
mod review;
mod session_counts;
mod settings;
mod survey;
mod take_over;

pub use self::catch_up::{catch_up, follow_history_for_release, trusts_history};
pub(crate) use self::conversion::{replace_accounts, take_built_ins};
pub use self::copies::{check_copies, hand_back_copies};
pub use self::gains::check_files;
pub use self::logins::{
    OldLogin, end_old_sessions, enlist, old_logins, old_sessions, seal, sealing_obstacles, set_admission,
};
pub(crate) use self::poolers::with_lookups;
pub use self::release::release;
pub use self::restore::{prepare_swap, recorded_profile, repeat_revocations};
pub use self::review::{Request, Review, review};
pub use self::session_counts::{SessionCounts, session_counts};
pub(crate) use self::settings::record_settings;
pub use self::survey::databases;
pub use self::take_over::{Kept, record_adoption, take_over};

/// The error code for a database that cannot be adopted, or released, as it is.
pub const REFUSED: &str = "ADOPTION_REFUSED";
