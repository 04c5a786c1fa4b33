//! The parent module's tests that run only in the long tier.

mod audit_search;
