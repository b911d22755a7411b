from django.db import models


class Effect(models.Model):
    n = models.IntegerField(primary_key=True)
    at = models.FloatField()
