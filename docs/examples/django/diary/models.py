from django.db import models


class Note(models.Model):  # type: ignore[misc]
    text = models.TextField()
    colour = models.TextField(null=True)
