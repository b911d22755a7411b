import json
import os

from psycopg.conninfo import conninfo_to_dict

_url = conninfo_to_dict(os.environ["DATABASE_URL"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _url.pop("dbname"),
        "OPTIONS": _url,
        "CONN_MAX_AGE": None,
    }
}
INSTALLED_APPS = ["jetbox.django", "djangoshop"]
TASKS = {
    "default": {
        "BACKEND": "jetbox.django.Backend",
        "QUEUES": ["default", "bulk"],
        "OPTIONS": {
            "config": json.loads(os.environ.get("CONFIG", "{}")),
            "on_error": "behavior.on_error",
        },
    }
}
