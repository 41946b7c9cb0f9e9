#!/bin/sh
# Creates a Django project with production settings, SQLite, and a Huey worker that confirms orders.
set -eu
printf '%s\n' django gunicorn huey > requirements.txt
python3 -m venv ~/venv
pip install --quiet -r requirements.txt
django-admin startproject shop .
python manage.py startapp orders

cat > Procfile <<'END'
release: python manage.py migrate --noinput
web: gunicorn shop.wsgi
worker: python manage.py run_huey --no-periodic --max-delay 1
END

sed -i 's|BASE_DIR / .db.sqlite3.|BASE_DIR / "storage" / "db.sqlite3"|' shop/settings.py
cat >> shop/settings.py <<'END'

import os

SECRET_KEY = os.environ["SECRET_KEY"]
DEBUG = False
ALLOWED_HOSTS = ["shop.example.com"]
SECURE_SSL_REDIRECT = True
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")

ADMINS = [("Admin", "admin@example.com")]
EMAIL_BACKEND = "django.core.mail.backends.filebased.EmailBackend"
EMAIL_FILE_PATH = BASE_DIR / "storage" / "mail"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"plain": {"format": "{levelname} {name}: {message}", "style": "{"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "plain"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}

INSTALLED_APPS += ["huey.contrib.djhuey", "orders"]
HUEY = {
    # The default name is the database's path, which differs for each service and release.
    "name": "shop",
    "huey_class": "huey.SqliteHuey",
    "filename": BASE_DIR / "storage" / "queue.sqlite3",
}
END

cat >> shop/urls.py <<'END'

from orders import views

urlpatterns += [path("", views.orders), path("orders", views.orders)]
END

cat >> orders/models.py <<'END'
class Order(models.Model):
    is_confirmed = models.BooleanField(default=False)
END

cat > orders/tasks.py <<'END'
from huey.contrib.djhuey import db_task

from .models import Order


@db_task()
def confirm(order):
    Order.objects.filter(pk=order).update(is_confirmed=True)
END

cat > orders/views.py <<'END'
from django.http import HttpResponse
from django.views.decorators.csrf import csrf_exempt

from .models import Order
from .tasks import confirm


@csrf_exempt
def orders(request):
    if request.method == "POST":
        confirm(Order.objects.create().pk)
    count = Order.objects.filter(is_confirmed=True).count()
    return HttpResponse(f"version 1, orders: {count}")
END

mkdir storage
SECRET_KEY=development python manage.py makemigrations orders
rm storage/*
