"""A service's key, certificate and trusted roots, and the folder that holds them."""

import asyncio
import fcntl
import os
import re
import ssl
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from .errors import ConfigError

PEM = serialization.Encoding.PEM


def certificates(text: str) -> list[str]:
    blocks = re.findall(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", text, re.DOTALL)
    return [block + "\n" for block in blocks]


def new_key() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()


def signing_request(key_pem: str) -> str:
    """The registry ignores the subject."""
    key = serialization.load_pem_private_key(key_pem.encode(), None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ConfigError("the identity's key is not an ECDSA key")
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "service")])
    request = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    return request.public_bytes(PEM).decode()


def node_context(roots: str, cluster: str | None) -> ssl.SSLContext:
    """Accepts only a registry node. A host name would not do: database servers have certificates of the same CA."""
    node = re.compile(rf"spiffe://{re.escape(cluster) if cluster else '[^/]+'}/node/[0-9]+")

    class NodeConnection(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            names = (self.getpeercert() or {}).get("subjectAltName", ())
            if not any(name[0] == "URI" and node.fullmatch(str(name[1])) for name in names):
                raise ssl.SSLCertVerificationError("the server is not a node of this registry")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.sslobject_class = NodeConnection
    context.set_alpn_protocols(["h2"])
    context.load_verify_locations(cadata="".join(certificates(roots)))
    return context


@dataclass(frozen=True)
class Identity:
    chain: str
    key: str
    roots: str

    def __repr__(self) -> str:
        return "Identity(…)"

    @staticmethod
    def issued(chain: str, key: str) -> "Identity":
        """A chain from the registry holds the leaf, the issuing CA, and then every trusted root."""
        return Identity(chain, key, "".join(certificates(chain)[2:]))

    @property
    def _leaf(self) -> x509.Certificate:
        return x509.load_pem_x509_certificate(self.chain.encode())

    @property
    def expires(self) -> float:
        return self._leaf.not_valid_after_utc.timestamp()

    @property
    def lifetime(self) -> float:
        return self.expires - self._leaf.not_valid_before_utc.timestamp()

    def is_due(self) -> bool:
        """Later than the CLI and the Rust client renew, in case one of them shares the folder."""
        return time.time() >= self.expires - 0.4 * self.lifetime

    def has_its_key(self) -> bool:
        return serialization.load_pem_private_key(self.key.encode(), None).public_key() == self._leaf.public_key()

    def context(self) -> ssl.SSLContext:
        names = self._leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        cluster = urlsplit(names.get_values_for_type(x509.UniformResourceIdentifier)[0]).netloc
        context = node_context(self.roots, cluster)
        # `ssl` reads only files, and the folder's may be older than this identity or change meanwhile.
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(f"{self.key}\n{self.chain}")
            file.flush()
            context.load_cert_chain(file.name)
        return context


class Folder:
    """The files that `reeve cluster enroll --dir` writes. Several processes may share them."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def load(self) -> Identity | None:
        try:
            chain = self._read("client.crt")
            if chain is None:
                return None
            # A renewal replaces the certificate, and then the key.
            for name in ("client.key", "client.key.next", "client.key"):
                key = self._read(name)
                if key and (identity := Identity(chain, key, self._read("root.crt") or "")).has_its_key():
                    if not certificates(identity.roots):
                        raise ValueError("root.crt is missing or holds no certificate")
                    return identity
            if self._read("client.crt") != chain:
                return self.load()
            raise ValueError("client.key is missing or does not belong to client.crt")
        except (OSError, ValueError, TypeError) as error:
            raise ConfigError(f"cannot read the identity in {self.path}: {error}") from None

    def pending_key(self) -> str:
        """The key for an enrollment. It is saved first, so that a lost response does not waste the token."""
        self._finish_save()
        key = self._read("client.key.next") or new_key()
        self._write("client.key.next", key)
        return key

    def save(self, identity: Identity) -> None:
        self._finish_save()
        self._write("root.crt", identity.roots)
        self._write("client.key.next", identity.key)
        self._write("client.crt", identity.chain)
        os.replace(self.path / "client.key.next", self.path / "client.key")

    @asynccontextmanager
    async def locked(self) -> AsyncIterator[None]:
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(self.path / "client.crt.lock", os.O_CREAT | os.O_RDWR, 0o600)
        try:
            while True:
                with suppress(BlockingIOError):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                await asyncio.sleep(0.05)
            yield
        finally:
            # A process that was forked meanwhile shares the lock, so closing would not release it.
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)

    def _finish_save(self) -> None:
        """Completes a save that was interrupted between its last two steps."""
        chain, key = self._read("client.crt"), self._read("client.key.next")
        if chain and key and Identity(chain, key, "").has_its_key():
            os.replace(self.path / "client.key.next", self.path / "client.key")

    def _read(self, name: str) -> str | None:
        try:
            return (self.path / name).read_text(encoding="utf-8-sig")
        except FileNotFoundError:
            return None

    def _write(self, name: str, text: str) -> None:
        with tempfile.NamedTemporaryFile("w", dir=self.path, prefix=f".{name}.", delete=False) as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        os.replace(file.name, self.path / name)
