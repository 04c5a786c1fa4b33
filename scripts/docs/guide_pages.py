"""The pages whose commands check_quickstart.py runs, and what each needs from the fleet."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Page:
    path: str
    # Run only the commands under this `##` heading.
    section: str = ""
    # Run the `sh` blocks and the "Task | Command" tables in addition to the `console` blocks.
    has_shell_blocks: bool = False
    # Run before the page's first command.
    prepare: tuple[str, ...] = ()
    # Example values in commands and their output, and what replaces them.
    values: dict[str, str] = field(default_factory=dict)
    # Run before each command that contains the key.
    before: dict[str, str] = field(default_factory=dict)
    # Commands that contain one of these are not run.
    left_out: tuple[str, ...] = ()


@dataclass(frozen=True)
class Fleet:
    """The options of one `reeve dev`, and the pages that use it in turn."""

    options: tuple[str, ...]
    pages: tuple[Page, ...]


HELPERS = """
eventually() { for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done; "$@"; }
migration() {
    mkdir -p "prisma/migrations/$1"
    echo 'provider = "postgresql"' >prisma/migrations/migration_lock.toml
    echo "$2" >"prisma/migrations/$1/migration.sql"
    echo "$3" >"prisma/migrations/$1/down.sql"
}
add_column() {
    migration "$1_add_$2" "ALTER TABLE patient ADD COLUMN $2 text;" "ALTER TABLE patient DROP COLUMN $2;"
}
can_restore_now() {
    now=$(date --iso-8601=seconds)
    reeve restore cho-ray --time "$now" --confirm cho-ray --dry-run
}
"""

FIRST_STEPS = (
    Page("README.md", section="A five-minute tour"),
    Page(
        "docs/start/try.md",
        # What `make dev SCHEMA=DIR` does. In this fleet, cho-ray follows the example's channel.
        prepare=(
            "migration 20260101000000_init 'CREATE TABLE patient (name text);' 'DROP TABLE patient;'",
            "reeve schema push app prisma/migrations",
            "reeve tenant create acme --region vn --channel app",
        ),
        values={"cho-ray": "acme", "~/ehr/": ""},
        before={"schema push": "add_column 20260102000000 phone"},
    ),
    Page("docs/isolation.md"),
    Page("docs/start/alerts.md"),
    Page("docs/guides/usage.md"),
    Page("docs/start/connect.md", values={"export DATABASE_URL": "DATABASE_URL"}),
    Page("docs/guides/connecting.md"),
    Page(
        "docs/guides/tenants.md",
        prepare=("reeve context use dev", "reeve tenant delete cho-ray --confirm cho-ray --accept-backup-loss"),
    ),
)

TENANT_IN_USE = (
    Page(
        "docs/start/existing-databases.md",
        has_shell_blocks=True,
        prepare=(
            "migration 20260101000000_init 'CREATE TABLE patient (name text);' 'DROP TABLE patient;'",
            "echo \"INSERT INTO patient VALUES ('An');\" >prisma/seed.sql",
            "reeve schema push app prisma/migrations --seed prisma/seed.sql",
            "reeve tenant create staging --region vn --channel app",
            "reeve tenant export staging old.dump",
        ),
        # A dump stands for the old server. The system tests import from live servers.
        values={"$OLD/ehr_cho_ray": "old.dump --channel app", "create bach-mai": "create bach-mai --channel app"},
        left_out=("--databases", "psql $OLD"),
    ),
    Page(
        "docs/start/schema-changes.md",
        has_shell_blocks=True,
        before={
            "prisma/migrations --dry-run": "add_column 20260102000000 born; add_column 20260103000000 phone",
            "migrate cho-ray --dry-run": "add_column 20260104000000 email && reeve schema push app prisma/migrations",
        },
        left_out=("npx prisma",),
    ),
    Page(
        "docs/start/restore.md",
        has_shell_blocks=True,
        prepare=("reeve backup create cho-ray",),
        values={"2026-03-14T09:26:53+07:00": '"$now"'},
        before={"--time 2026": "eventually can_restore_now"},
        # This fleet is not ten minutes old, and has no table "Patient". The tenant is undeleted further down.
        left_out=("10 minutes ago", '"Patient"', "tenant undelete"),
    ),
    Page(
        "docs/guides/backups.md",
        has_shell_blocks=True,
        prepare=("mkdir -m 755 backups",),
        values={
            "store add": "store add --name second",
            "/mnt/backups": '"$PWD/backups"',
            "b_0123456789abcdef": "$(reeve backup ls cho-ray -o json | jq -r '.backups[-1].id')",
        },
        before={"backup rm": "reeve tenant unhold cho-ray"},
        # The CLI's tests run these against servers of their own.
        left_out=("s3://", "gs://", "blob.core.windows.net"),
    ),
    Page(
        "docs/start/restore.md",
        section="Undelete a tenant",
        has_shell_blocks=True,
        prepare=("reeve tenant delete cho-ray --confirm cho-ray --accept-backup-loss",),
    ),
    Page(
        "docs/reference/recovery.md",
        has_shell_blocks=True,
        prepare=("rm cho-ray.dump",),
        values={
            "/mnt/backups": '"$PWD/backups"',
            "--root-key root.key": "--root-key fleet/root.key",
            "--dbname scratch": "--file scratch.sql",
        },
        # `--into` waits for other hosts. The deployment tests run it.
        left_out=("restore-server", "--into"),
    ),
    Page("docs/guides/postgresql-settings.md", values={"8GB": "96MB", "4GB": "64MB"}),
)

MOVES = Page(
    "docs/guides/moving-tenants.md",
    has_shell_blocks=True,
    prepare=tuple(
        f"reeve tenant create {slug} --region vn --allow-region eu,sg --channel ehr"
        for slug in ("cho-ray", "bach-mai", "tu-du")
    ),
    # `reeve dev` has one group in each region.
    values={"--to vn-2": "--to sg-1", "drain vn-1": "drain vn-1 --to sg"},
)

LOST_GROUP = Page(
    "docs/guides/recover-group.md",
    has_shell_blocks=True,
    prepare=("reeve backup create cho-ray",),
    # The moves leave cho-ray on eu-1, too recently for it to be in that group's WAL archive.
    values={"vn-1": "eu-1", "--to vn-2": "--to sg-1 --from-backups"},
)

REPLICATION = Page(
    "docs/reference/replication.md",
    has_shell_blocks=True,
    # Going back to the default would wait for the long lease to end.
    values={"lease vn-1 15s": "lease vn-1 15s --dry-run"},
)

FAILOVER = Page(
    "docs/guides/failover.md",
    has_shell_blocks=True,
    # It needs a second machine.
    left_out=("host invite",),
    values={
        "reinit vn-1 vn-2": "reinit vn-1 vn-2 --confirm vn-2",
        "remove-member vn-1 vn-3": "remove-member vn-1 vn-3 --confirm vn-3",
        "--accept-data-loss": "--accept-data-loss --confirm vn-1",
    },
)

FLEETS = (
    Fleet((), FIRST_STEPS),
    Fleet(("--nodes", "1", "--tenants", "0", "--regions", "vn", "--persist", "fleet"), TENANT_IN_USE),
    Fleet(("--nodes", "1", "--tenants", "0", "--regions", "vn,eu,sg"), (MOVES, LOST_GROUP)),
    Fleet(("--nodes", "1", "--tenants", "0", "--regions", "vn", "--members", "3"), (REPLICATION, FAILOVER)),
)
