"""Creates the table of sales."""

from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Sale", [("id", models.BigAutoField(primary_key=True)), ("amount", models.IntegerField())]
        ),
    )
