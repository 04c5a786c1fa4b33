"""The gRPC messages, in a descriptor pool of their own so that they cannot clash with an application's stubs."""

from functools import cache
from importlib.resources import files
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


@cache
def _pool() -> Any:
    pool = descriptor_pool.DescriptorPool()
    descriptors = descriptor_pb2.FileDescriptorSet.FromString((files("reeve") / "descriptors.bin").read_bytes())
    for file in descriptors.file:
        pool.Add(file)
    return pool


@cache
def messages(method: str) -> tuple[Any, Any]:
    """The request and response classes of a method such as `ResolverService/Resolve`."""
    found = _pool().FindMethodByName("reeve.v1." + method.replace("/", "."))
    return message_factory.GetMessageClass(found.input_type), message_factory.GetMessageClass(found.output_type)


def enum_name(message: Any, field: str) -> str:
    """Empty for a value that a later release added."""
    value = message.DESCRIPTOR.fields_by_name[field].enum_type.values_by_number.get(getattr(message, field))
    return str(value.name) if value else ""
