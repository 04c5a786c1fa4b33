//! No-op log macros and spans, for builds without the feature `tracing`.

use std::fmt::Debug;

use reeve_types::TenantId;

use crate::stats::counters::Source;

macro_rules! silence {
    ($($tokens:tt)*) => {{}};
}

pub(crate) use silence as debug;
pub(crate) use silence as error;
pub(crate) use silence as info;
pub(crate) use silence as warn;

/// A span that records nothing.
pub(crate) struct Span;

impl Span {
    pub(crate) fn resolve() -> Span {
        Span
    }

    pub(crate) fn pool(_: &TenantId, _: impl Debug) -> Span {
        Span
    }

    pub(crate) fn request<'a>(_: &TenantId, _: impl FnOnce() -> &'a str) -> Span {
        Span
    }

    pub(crate) fn is_off(&self) -> bool {
        true
    }

    pub(crate) fn found(&self, _: Source, _: Option<&TenantId>) {}

    pub(crate) fn within<T>(&self, work: impl FnOnce() -> T) -> T {
        work()
    }

    pub(crate) fn around<F: Future>(&self, work: F) -> F {
        work
    }
}
