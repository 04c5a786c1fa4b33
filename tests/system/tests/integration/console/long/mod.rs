//! The parent module's tests that run only in the long tier.

mod alerts;
mod story;
mod tabs;
