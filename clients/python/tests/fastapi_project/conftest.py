import api
import pytest

from reeve import Reeve

pytest_plugins = ["reeve.pytest"]


@pytest.fixture(scope="session")
def reeve_client() -> Reeve:
    return api.reeve
