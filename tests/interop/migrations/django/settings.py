"""Settings of the Django project that `reeve rollout exec` is tested with."""

import os

INSTALLED_APPS: list[str] = ["django.contrib.auth", "django.contrib.contenttypes", "shop"]
# libpq reads the host, port, user and password from the other PG variables.
DATABASES: dict[str, dict[str, str]] = {
    "default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]},
}
