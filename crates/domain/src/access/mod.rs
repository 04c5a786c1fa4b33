//! Access control: principals, roles, access policies, sign-in and personal database logins.
//!
//! `role` lists the actions that each built-in role allows. Each command declares, in its own module, which action it
//! requires. `policy` stores the operators' Cedar policies and approvals. `principal` has the functions with which
//! other modules add and revoke principals.

pub mod database_login;
pub mod identity;
pub mod policy;
pub mod principal;
pub mod role;
