"""A tenant by its domain, and a connection to its database, of one process among many."""

import hashlib, ssl, tempfile
import psycopg
from reeve.v1 import resolver_pb2 as wire


def resolve(resolver, domain):
    return resolver.Resolve(wire.ResolveRequest(claim={"kind": "KIND_DOMAIN", "key": domain})).resolution


def connect(resolver, tenant, instance):
    asked = {"tenant_id": tenant.tenant_id, "version": tenant.credential_version, "instance": instance}
    given = resolver.GetCredential(wire.GetCredentialRequest(**asked))
    first = tenant.server_ca_pem.partition(ssl.PEM_FOOTER)[0] + ssl.PEM_FOOTER
    if hashlib.sha256(ssl.PEM_cert_to_DER_cert(first)).digest() != given.server_ca_sha256:
        raise ssl.SSLCertVerificationError("the database servers' CA is not the one named with the credential")
    with tempfile.NamedTemporaryFile("w") as root:
        print(tenant.server_ca_pem, file=root, flush=True)
        place = {"host": tenant.write.host, "port": tenant.write.port, "dbname": tenant.database}
        mode = "verify-ca" if tenant.server_ca_pem.endswith("Verify: ca\n") else "verify-full"
        verified = {"sslmode": mode, "sslrootcert": root.name, "application_name": instance}
        return psycopg.connect(user=given.role, password=given.password, **place, **verified)


def acknowledge(resolver, tenant, version, instance):
    """No earlier version is held any more; one more than the version in force: none at all."""
    said = {"tenant_id": tenant.tenant_id, "version": version, "instance": instance}
    resolver.AcknowledgeCredential(wire.AcknowledgeCredentialRequest(**said))
