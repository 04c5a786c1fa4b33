"""Changes rows with Python, and builds an index outside a transaction."""

from django.apps.registry import Apps
from django.contrib.postgres.operations import AddIndexConcurrently
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def to_cents(apps: Apps, _editor: BaseDatabaseSchemaEditor) -> None:
    for sale in apps.get_model("shop", "Sale").objects.iterator():
        sale.amount *= 100
        sale.save()


class Migration(migrations.Migration):
    atomic = False
    dependencies = (("shop", "0001_initial"),)
    operations = (
        migrations.AddField("Sale", "note", models.CharField(max_length=80, null=True)),
        migrations.RunPython(to_cents, atomic=True),
        AddIndexConcurrently("Sale", models.Index(fields=["note"], name="sale_note")),
    )
