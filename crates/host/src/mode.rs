//! The instance's mode, which decides whether it serves tenants and whether the agent may change its databases.

/// What an instance is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Tenants read and write. Steps, checks and repairs run.
    #[default]
    Primary,
    /// Tenants can only read.
    Standby,
    /// PostgreSQL refuses all tenants.
    Closed,
}
