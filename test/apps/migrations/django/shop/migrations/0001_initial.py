from pathlib import Path

from django.db import migrations, models


class Migration(migrations.Migration):
    operations = [
        migrations.RunSQL(Path("install.sql").read_text()),
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.IntegerField(primary_key=True, serialize=False)),
            ],
            options={"db_table": "orders"},
        ),
        migrations.RunSQL(Path("capture.sql").read_text()),
    ]
