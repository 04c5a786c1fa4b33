//! The commands for credentials that expire: `token`, `session`, `login`, `logout` and `console`.

pub mod console;
pub mod enrollment_token;
pub mod login;
pub mod sessions;
pub mod token;
