//! Who may do what: principals, roles, access policies, sign-in and personal database logins.
//!
//! `role` decides what each built-in role may do; other modules use its actions to state what their commands require.
//! `policy` stores the Cedar policies and the approvals that operators add. Other modules admit and revoke principals
//! through `principal`.

pub mod database_login;
pub mod identity;
pub mod policy;
pub mod principal;
pub mod role;
