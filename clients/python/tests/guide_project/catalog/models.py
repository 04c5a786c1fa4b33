from django.db import models


class Drug(models.Model):
    name = models.TextField(unique=True)
