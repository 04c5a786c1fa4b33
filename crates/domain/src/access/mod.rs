//! Who may do what: principals, roles, access policies, sign-in and database logins.

pub mod database_login;
pub mod identity;
pub mod policy;
pub mod principal;
pub mod role;
