"""A service in Python: its tenant by a domain, a connection over verified TLS, and another one after each change."""

import pathlib, sys
import grpc, psycopg
from reeve.v1 import resolver_pb2 as wire, resolver_pb2_grpc as services

nodes, identity, service_config, domain = sys.argv[1], *map(pathlib.Path, sys.argv[2:4]), sys.argv[4]
root, key, chain = [(identity / name).read_bytes() for name in ("root.crt", "client.key", "client.crt")]
options = [("grpc.service_config", service_config.read_text()), ("grpc.ssl_target_name_override", nodes.split(":")[0])]
channel = grpc.secure_channel("ipv4:" + nodes, grpc.ssl_channel_credentials(root, key, chain), options)
resolver = services.ResolverServiceStub(channel)


def connect(tenant):
    given = resolver.GetCredential(wire.GetCredentialRequest(tenant_id=tenant.tenant_id))  # the one in force
    place = {"host": tenant.write.host, "port": tenant.write.port, "dbname": tenant.database}
    verified = {"sslmode": "verify-full", "sslrootcert": identity / "root.crt"}
    connection = psycopg.connect(user=given.role, password=given.password, **place, **verified)
    resolver.AcknowledgeCredential(wire.AcknowledgeCredentialRequest(tenant_id=tenant.tenant_id, version=given.version))
    return connection


rank = lambda tenant: (tenant.placement_number, tenant.epoch, tenant.credential_version)
tenant = resolver.Resolve(wire.ResolveRequest(claim={"kind": "KIND_DOMAIN", "key": domain})).resolution
connection = connect(tenant)
for event in resolver.Watch(wire.WatchRequest()):
    for news in [event.initial, *event.delta.changed]:
        if news.tenant_id == tenant.tenant_id and rank(news) > rank(tenant):
            connection.close()
            tenant, connection = news, connect(news)
