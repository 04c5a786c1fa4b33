//! Checks that crates and modules depend on each other only as docs/contributing/architecture.md says,
//! and that docs name real tests.

mod build;
mod catalogs;
mod compliance;
mod cycles;
mod dependencies;
mod imports;
mod subjects;
mod tasks;
mod workspace;
