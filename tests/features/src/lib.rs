//! An empty crate that turns on the features of the development build.
//!
//! Cargo enables dependency features based on the selected packages. `-p reeve-cli` alone would enable fewer features
//! than a workspace build, and so recompile most dependencies. To prevent that, `scripts/cargo.sh` always selects this
//! crate too. This crate has no tests, so selecting it builds nothing extra.
