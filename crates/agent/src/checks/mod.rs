//! Health, integrity and isolation checks. They report what they find and repair nothing.

pub mod health;
pub mod integrity;
pub mod isolation;
pub mod prober;
