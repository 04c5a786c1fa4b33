//! Integration tests against a real PostgreSQL. Most cases run twice. The first run connects as the superuser over the
//! socket. The second connects to a shared server over TLS, as an account that has only `CREATEROLE`, `CREATEDB` and
//! predefined roles.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// Generates two tests from each `async fn(&Postgres)`: one as the superuser, and one as an ordinary account on a
/// shared server.
macro_rules! as_both_accounts {
    ($($case:ident),+ $(,)?) => {$(
        mod $case {
            use crate::fixture::{Account, Postgres};

            #[tokio::test]
            async fn as_superuser() {
                super::$case(&Postgres::start(Account::Superuser).await).await;
            }

            #[tokio::test]
            async fn on_a_shared_server() {
                super::$case(&Postgres::start(Account::Ordinary).await).await;
            }
        }
    )+};
}

mod fixture;

mod adopted_copies;
mod adopted_names;
mod adoption;
mod apply;
mod backup;
mod capabilities;
mod checks;
mod conversion;
mod data_loss;
mod database_names;
mod decoding;
mod error_causes;
mod extras;
mod logins;
mod migrations;
mod move_source;
mod old_logins;
mod partitions;
mod past;
mod profile;
mod provision;
mod records;
mod rehearsal;
mod repair;
mod sequences;
mod sessions;
mod shared;
mod write_blocks;
