"""Binds an application's own logins to the tenant, so that one tenant's token or cookie is worthless at another."""

import hmac

from ._context import current_tenant
from .errors import TenantMismatch


def tenant_secret(secret: str | bytes) -> str:
    """Derives the current tenant's own signing key from the application's secret."""
    if not secret:
        raise ValueError("tenant_secret needs the application's secret, and got an empty one")
    key = secret.encode() if isinstance(secret, str) else secret
    return hmac.new(key, f"reeve tenant {current_tenant().id}".encode(), "sha256").hexdigest()


def require_tenant(name: object) -> None:
    """Raises `TenantMismatch`, a 403, unless `name` is the current tenant's id or slug."""
    tenant = current_tenant()
    if name not in (tenant.id, tenant.slug):
        raise TenantMismatch(f"the user does not belong to tenant {tenant.slug}")
