//! Tests of tenant isolation and of the checks that verify it.

pub(crate) mod checks;
pub(crate) mod hostile_tenant;
pub(crate) mod orphans;
pub(crate) mod privileges;
