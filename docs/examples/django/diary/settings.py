import os

SECRET_KEY = os.environ.get("SECRET_KEY")
ALLOWED_HOSTS = ["app.example.com"]
INSTALLED_APPS = ["diary"]
ROOT_URLCONF = "diary.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ["PGDATABASE"],
    },
}
# Without this, errors do not reach `deployinator logs`.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}
