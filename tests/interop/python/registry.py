"""A channel over all nodes of the registry."""

import grpc
from reeve.v1.resolver_pb2_grpc import ResolverServiceStub


def channel(nodes, identity, service_config):
    root, key, chain = [(identity / name).read_bytes() for name in ("root.crt", "client.key", "client.crt")]
    options = [
        ("grpc.service_config", service_config.read_text()),
        ("grpc.ssl_target_name_override", nodes[0].rsplit(":", 1)[0]),  # a host that every node's certificate names
        # A node may hang without a word. (`grpc.keepalive_timeout_ms` alone does not end its connection.)
        ("grpc.keepalive_time_ms", 2_000), ("grpc.http2.ping_timeout_ms", 2_000),
        ("grpc.max_reconnect_backoff_ms", 5_000),  # one that comes back is used again
    ]
    credentials = grpc.ssl_channel_credentials(root, key, chain)
    return grpc.secure_channel("ipv4:" + ",".join(nodes), credentials, options)


def resolver(nodes, identity, service_config):
    return ResolverServiceStub(channel(nodes, identity, service_config))
