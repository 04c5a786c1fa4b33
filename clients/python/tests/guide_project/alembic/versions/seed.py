"""Records the tenant that an Alembic migration sees."""

import os

from alembic import op

from reeve import ConfigError, Reeve, current_tenant, tenant_secret

revision = "seed"
down_revision = None


def upgrade() -> None:
    op.execute("CREATE TABLE seeded (slug text)")
    tenant = current_tenant()
    try:
        region = tenant.region
    except ConfigError as error:
        assert "set REEVE_NODES" in str(error)
        os.environ.update(REEVE_NODES=os.environ["LATER_NODES"])
        region = tenant.region
    print(f"alembic ran as {tenant.slug} in {region or 'no region'} with the key {tenant_secret('key')}")
    with Reeve().connection() as connection:
        assert connection.info.user == os.environ["PGUSER"]
