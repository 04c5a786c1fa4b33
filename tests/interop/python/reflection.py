"""Does what `grpcurl list`, `describe` and a health check do, knowing the API only by reflection.

reflection.py NODES IDENTITY SERVICE_CONFIG
"""

import pathlib
import sys

import registry
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha import reflection_pb2
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from said import say

channel = registry.channel(sys.argv[1].split(","), *map(pathlib.Path, sys.argv[2:4]))
server = ProtoReflectionDescriptorDatabase(channel)
pool = descriptor_pool.DescriptorPool(server)

for name in server.get_services():
    service = pool.FindServiceByName(name)
    say("service", paths=[f"/{name}/{method.name}" for method in service.methods])

check = pool.FindServiceByName("grpc.health.v1.Health").methods_by_name["Check"]
request, response = (message_factory.GetMessageClass(kind) for kind in (check.input_type, check.output_type))
call = channel.unary_unary("/grpc.health.v1.Health/Check", request.SerializeToString, response.FromString)
say("health", **json_format.MessageToDict(call(request(), timeout=30)))

# This library speaks v1alpha. Version 1, which grpcurl prefers, has the same messages under another path.
v1 = channel.stream_stream(
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    reflection_pb2.ServerReflectionRequest.SerializeToString,
    reflection_pb2.ServerReflectionResponse.FromString,
)
(listed,) = v1(iter([reflection_pb2.ServerReflectionRequest(list_services="")]), timeout=30)
say("v1", same=[service.name for service in listed.list_services_response.service] == server.get_services())
