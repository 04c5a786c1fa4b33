//! Integration tests of the local fleet.

mod nodes;
mod shutdown;
