"""The table of effects, for Django."""

from django.db import models


class Effect(models.Model):
    name = models.TextField(primary_key=True)

    class Meta:
        app_label = "shop"
        db_table = "effects"
