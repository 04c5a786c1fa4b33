"""A Django database backend, `reeve.django`, and the middleware that selects each request's tenant."""

from ._client import get_reeve
from .middleware import TenantMiddleware

__all__ = ["TenantMiddleware", "get_reeve"]
