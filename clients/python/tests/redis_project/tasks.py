"""Celery tasks. Some keep their results in Redis, and some in the tenant's database."""

import os
import time

import django
from celery import Celery
from django.conf import settings

import reeve.celery

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
URL = f"redis+socket://{settings.FOLDER}/redis"
app = Celery("tasks", broker=URL, backend=URL)
reeve.celery.install(app)
in_database = Celery(backend="django-db", set_as_current=False).backend


@app.task
def slug():
    return reeve.current_tenant().slug


@app.task(backend=in_database)
def hang():
    time.sleep(600)


@app.task(backend=in_database)
def crash():
    os._exit(1)
