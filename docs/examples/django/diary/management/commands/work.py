import os
import signal
from django.core.management.base import BaseCommand
from diary.models import Note


class Command(BaseCommand):  # type: ignore[misc]
    def handle(self, **options: object) -> None:
        # Exit only between jobs.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        while not signal.sigtimedwait([signal.SIGTERM], 1):
            Note.objects.create(text=os.environ["DEPLOYINATOR_RELEASE"])
