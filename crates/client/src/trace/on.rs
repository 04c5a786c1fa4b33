//! Log macros and spans backed by `tracing`.

use std::fmt::Debug;

use reeve_types::TenantId;
use tracing::{Instrument, debug_span, field, info_span, level_filters::LevelFilter};
pub(crate) use tracing::{debug, error, info, warn};

use crate::stats::counters::Source;

/// The target of every span, whichever module creates it.
const TARGET: &str = "reeve_client";

pub(crate) struct Span(tracing::Span);

impl Span {
    /// The span of a tenant lookup. Its fields stay empty until [`Span::found`] records them.
    #[inline]
    pub(crate) fn resolve() -> Span {
        // Return an empty span early, because even a disabled span calls into the `log` crate whenever it is created,
        // entered, exited or dropped.
        if LevelFilter::current() < LevelFilter::DEBUG {
            return Span(tracing::Span::none());
        }
        Span(debug_span!(target: TARGET, "resolve", tenant = field::Empty, source = field::Empty))
    }

    pub(crate) fn pool(tenant: &TenantId, access: impl Debug) -> Span {
        Span(debug_span!(target: TARGET, "pool", %tenant, ?access))
    }

    /// The span of a request that was admitted for this tenant.
    pub(crate) fn request<'a>(tenant: &TenantId, operation: impl FnOnce() -> &'a str) -> Span {
        Span(info_span!(target: TARGET, "request", %tenant, operation = operation()))
    }

    /// Whether the span is disabled.
    pub(crate) fn is_off(&self) -> bool {
        self.0.is_disabled()
    }

    pub(crate) fn found(&self, source: Source, tenant: Option<&TenantId>) {
        self.0.record("source", field::debug(source));
        if let Some(tenant) = tenant {
            self.0.record("tenant", field::display(tenant));
        }
    }

    pub(crate) fn within<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.in_scope(work)
    }

    pub(crate) fn around<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        work.instrument(self.0.clone())
    }
}
