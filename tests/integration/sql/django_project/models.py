from django.db import models
from django.db.models.functions import ExtractHour, TruncDate


class StampField(models.Field):
    """Only the declared type of its column makes its values `datetime`."""

    def db_type(self, connection):
        return "timestamp"


class Order(models.Model):
    code = models.TextField(default="a")
    at = models.DateTimeField()
    day = models.GeneratedField(expression=TruncDate("at"), output_field=models.DateField(), db_persist=True)
    stamp = StampField(null=True)
    details = models.JSONField(null=True)
    is_paid = models.BooleanField(default=True)

    class Meta:
        indexes = (models.Index(ExtractHour("at"), name="by_hour"),)
        constraints = (models.CheckConstraint(condition=models.Q(code__regex="^[a-z]+$"), name="lower_case"),)
