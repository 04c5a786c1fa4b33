//! Access control: principals, roles, access policies, sign-in and personal database logins.
//!
//! `role` lists the actions that each built-in role allows. Other modules name the action that each command requires.
//! `policy` stores the Cedar policies and the approvals that operators add. Other modules admit and revoke principals
//! through `principal`.

pub mod database_login;
pub mod identity;
pub mod policy;
pub mod principal;
pub mod role;
