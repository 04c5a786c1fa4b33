//! Checks that crates and modules depend on each other only as docs/architecture.md says.

mod dependencies;
mod imports;
mod workspace;
