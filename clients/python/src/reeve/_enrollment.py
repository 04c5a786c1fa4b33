"""Gets a service's first certificate with a join token, and keeps it renewed."""

import asyncio
import hashlib
import logging
import os
import random
import re
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from grpclib import GRPCError

from ._identity import PEM, Folder, Identity, new_key, node_context, signing_request
from ._registry import ATTEMPT_TIMEOUT, Node, Registry, describe
from .errors import ConfigError, ReeveError, Unavailable

# An enrollment token has two pins if it was created while the root was being replaced.
TOKEN = re.compile(r"jt_([0-9a-f]{12})_([\w-]{43})_([0-9a-f]{64}(?:_[0-9a-f]{64})?)")
CHECK_INTERVAL = 60.0

log = logging.getLogger("reeve")


async def load_or_enroll(folder: Folder, nodes: Sequence[Node], read_token: Callable[[], str | None]) -> Identity:
    identity = folder.load()
    if identity and identity.expires > time.time():
        return identity
    token = read_token()
    if not token:
        problem = "has an expired certificate" if identity else "has no client.crt"
        raise ConfigError(f"{folder.path} {problem}; set REEVE_JOIN_TOKEN, or run `reeve cluster enroll --dir`")
    try:
        async with folder.locked():
            # Another worker may have spent the token meanwhile.
            identity = folder.load()
            if not identity or identity.expires <= time.time():
                identity = await _enroll(nodes, token.strip(), folder.pending_key())
                folder.save(identity)
            return identity
    except OSError as error:
        raise ConfigError(f"cannot save the identity in {folder.path}: {error}") from None


async def _enroll(nodes: Sequence[Node], token: str, key: str) -> Identity:
    match = TOKEN.fullmatch(token)
    if not match:
        raise ConfigError("the join token is incomplete; copy all of it, from `jt_` on")
    registry = Registry(nodes, node_context(await _pinned_roots(nodes, match[3].split("_")), None))
    try:
        response = await registry.call(
            "AccessService/Enroll",
            token_id=match[1],
            token_secret=match[2],
            csr_pem=signing_request(key),
            oidc_token=_oidc_token(),
        )
    except GRPCError as error:
        raise ConfigError(f"the join token was refused: {error.message}") from None
    finally:
        registry.close()
    return Identity.issued(response.certificate_chain_pem, key)


def _oidc_token() -> str:
    """Read for each enrollment, because Kubernetes replaces the file."""
    path = os.environ.get("REEVE_OIDC_TOKEN_FILE")
    try:
        return Path(path).read_text(encoding="utf-8-sig").strip() if path else ""
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read REEVE_OIDC_TOKEN_FILE: {error}") from None


async def _pinned_roots(nodes: Sequence[Node], pins: Sequence[str]) -> str:
    """The roots whose public keys the token names. Nothing is sent over these unverified connections."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    problems = []
    for host, port in nodes:
        try:
            _, writer = await asyncio.wait_for(asyncio.open_connection(host, port, ssl=context), ATTEMPT_TIMEOUT)
        except OSError as error:
            problems.append(f"{host}:{port}: {describe(error)}")
            continue
        chain = _presented_chain(writer.get_extra_info("ssl_object"))
        writer.transport.abort()
        if roots := [certificate for certificate in chain if _pin(certificate) in pins]:
            return "".join(root.public_bytes(PEM).decode() for root in roots)
        problems.append(f"{host}:{port} belongs to another cluster than the token")
    raise Unavailable(f"cannot enroll: {'; '.join(problems)}", reason="REGISTRY_UNAVAILABLE")


def _pin(certificate: x509.Certificate) -> str:
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(key).hexdigest()


def _presented_chain(connection: Any) -> list[x509.Certificate]:
    if hasattr(connection, "get_unverified_chain"):
        return [x509.load_der_x509_certificate(der) for der in connection.get_unverified_chain()]
    # The method is public from Python 3.13 on.
    chain = connection._sslobj.get_unverified_chain()
    return [x509.load_pem_x509_certificate(certificate.public_bytes().encode()) for certificate in chain]


class Renewal:
    """Renews soon after half the certificate's lifetime, and when the registry asks for it during a change of CA."""

    def __init__(self, folder: Folder, registry: Registry, identity: Identity) -> None:
        self.identity = identity
        self._folder = folder
        self._registry = registry
        self._interval = CHECK_INTERVAL

    async def run(self) -> None:
        while True:
            pause = min(self._interval, max((self.identity.expires - time.time()) / 4, 1))
            try:
                if self.identity.is_due() or await self._is_outdated():
                    await self._renew()
                    # A check that finds nothing tells the registry that this service has caught up.
                    await self._is_outdated()
                pause = min(pause, self._interval)
            except (GRPCError, ReeveError) as error:
                log.warning("cannot renew the certificate in %s: %s", self._folder.path, describe(error))
            await asyncio.sleep(pause * random.uniform(0.8, 1))

    async def _is_outdated(self) -> bool:
        try:
            response = await self._registry.call(
                "CaService/CheckCertificate",
                certificate_chain_pem=self.identity.chain,
                trusted_roots_pem=self.identity.roots,
            )
        except (GRPCError, Unavailable):
            # The watch reports an outage.
            return False
        self._interval = response.check_interval.ToMilliseconds() / 1000 or CHECK_INTERVAL
        return bool(response.renew)

    async def _renew(self) -> None:
        async with AsyncExitStack() as stack:
            problem = None
            try:
                await stack.enter_async_context(self._folder.locked())
            except OSError as error:
                problem = error
            saved = self._folder.load()
            if saved and saved.expires >= self.identity.expires and saved != self.identity and not saved.is_due():
                return self._use(saved)
            key = new_key()
            response = await self._registry.call("AccessService/RenewCertificate", csr_pem=signing_request(key))
            self._use(Identity.issued(response.certificate_chain_pem, key))
            try:
                if problem is None:
                    self._folder.save(self.identity)
            except OSError as error:
                problem = error
            if problem:
                log.warning("the renewed certificate is only in memory, so a restart will lack it: %s", problem)

    def _use(self, identity: Identity) -> None:
        self._registry.use(identity.context())
        self.identity = identity
