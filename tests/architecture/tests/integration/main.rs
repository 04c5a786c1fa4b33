//! Checks that crates and modules depend on each other only as docs/contributing/architecture.md allows. Also checks
//! that the tests mentioned in the documentation exist.

mod build;
mod catalogs;
mod compliance;
mod cycles;
mod dependencies;
mod imports;
mod subjects;
mod tasks;
mod workspace;
