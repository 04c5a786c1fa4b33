"""Makes what Django signs valid for one tenant only. All tenants share SECRET_KEY, and each has a user with id 1."""

from importlib.util import find_spec
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.signing import Signer
from django.utils.encoding import force_bytes

from .._context import tenant_id_or_none
from .._logins import tenant_secret
from ._client import shared

JWT_CLAIM = "reeve_tenant"


def _own(secret: Any) -> Any:
    return tenant_secret(force_bytes(secret)) if tenant_id_or_none() else secret


def bind_signatures() -> None:
    """Covers `signing.dumps`, signed cookies, messages, and the data of every session backend but the cache."""
    sign = Signer.signature

    def signature(signer: Signer, value: Any, key: Any = None) -> str:
        return sign(signer, value, key if signer.salt in shared("signatures") else _own(key or signer.key))

    Signer.signature = signature  # type: ignore[method-assign, assignment]


def bind_users() -> None:
    if apps.is_installed("django.contrib.auth"):
        _bind_password_hashes()
        if find_spec("rest_framework_simplejwt"):
            _bind_simple_jwt()


def _bind_password_hashes() -> None:
    """Reset links and sessions sign the user's password hash, which a seeded or copied tenant shares with another."""
    from django.contrib.auth.base_user import AbstractBaseUser
    from django.contrib.auth.tokens import PasswordResetTokenGenerator

    user_class: Any = AbstractBaseUser
    generator_class: Any = PasswordResetTokenGenerator
    session_hash, make_token = user_class._get_session_auth_hash, generator_class._make_token_with_timestamp

    def own_session_hash(user: Any, secret: Any = None) -> Any:
        return session_hash(user, _own(secret or settings.SECRET_KEY))

    def make_own_token(generator: Any, user: Any, timestamp: int, secret: Any) -> Any:
        return make_token(generator, user, timestamp, _own(secret))

    user_class._get_session_auth_hash = own_session_hash
    generator_class._make_token_with_timestamp = make_own_token


def _bind_simple_jwt() -> None:
    """Its tokens name only a user's id. Those of an identity provider, verified with JWK_URL, are left alone."""
    from rest_framework_simplejwt.backends import TokenBackend
    from rest_framework_simplejwt.exceptions import TokenBackendError

    encode, decode = TokenBackend.encode, TokenBackend.decode

    def is_bound(backend: Any) -> bool:
        return backend.jwks_client is None and "simplejwt" not in shared("signatures")

    def encode_own(backend: Any, payload: dict[str, Any]) -> str:
        tenant_id = tenant_id_or_none()
        return encode(backend, {**payload, JWT_CLAIM: tenant_id} if tenant_id and is_bound(backend) else payload)

    def decode_own(backend: Any, token: Any, verify: bool = True) -> dict[str, Any]:
        payload = decode(backend, token, verify)
        if verify and is_bound(backend) and payload.get(JWT_CLAIM) != tenant_id_or_none():
            raise TokenBackendError("Token is for another tenant")
        return payload

    TokenBackend.encode = encode_own  # type: ignore[method-assign, assignment]
    TokenBackend.decode = decode_own  # type: ignore[method-assign, assignment]
