from django.db import models


class Visit(models.Model):
    mrn: "models.TextField[str, str]" = models.TextField()
    reason: "models.TextField[str, str]" = models.TextField()
