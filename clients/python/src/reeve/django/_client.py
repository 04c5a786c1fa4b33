"""The project's client."""

from django.conf import settings

from ..client import Reeve
from ..errors import ConfigError

_default = Reeve()


def get_reeve() -> Reeve:
    """The setting REEVE, or else a client that the environment configures."""
    reeve = getattr(settings, "REEVE", _default)
    if not isinstance(reeve, Reeve):
        raise ConfigError("the setting REEVE must be a reeve.Reeve(…)")
    return reeve
