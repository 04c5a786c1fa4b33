"""Connects a service to each tenant's PostgreSQL database."""

from ._context import Tenant, current_tenant
from ._token import TokenOptions
from .client import Health, Reeve
from .errors import (
    BadRequest,
    ConfigError,
    NoTenant,
    ReeveError,
    TenantMismatch,
    TenantNotFound,
    TenantSuspended,
    Unauthorized,
    Unavailable,
)

__all__ = [
    "BadRequest",
    "ConfigError",
    "Health",
    "NoTenant",
    "Reeve",
    "ReeveError",
    "Tenant",
    "TenantMismatch",
    "TenantNotFound",
    "TenantSuspended",
    "TokenOptions",
    "Unauthorized",
    "Unavailable",
    "current_tenant",
]
