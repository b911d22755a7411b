import os

from psycopg.conninfo import conninfo_to_dict

_server = conninfo_to_dict(os.environ["DATABASE_URL"]) | {"dbname": "bench"}
DATABASES = {
    "default": {"ENGINE": "django.db.backends.postgresql", "NAME": "bench", "OPTIONS": _server, "CONN_MAX_AGE": None}
}
INSTALLED_APPS = ["jetbox.django", "project"]
TASKS = {"default": {"BACKEND": "jetbox.django.Backend"}}
