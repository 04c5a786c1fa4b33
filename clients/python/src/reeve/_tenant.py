"""What a service knows of a tenant."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Tenant:
    id: str
    slug: str
    region: str = field(compare=False)
    schema_version: int = field(compare=False)
    settings: Mapping[str, bool | int | str] = field(compare=False)
