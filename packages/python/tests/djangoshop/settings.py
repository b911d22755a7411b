import os

import adapters
import django
from psycopg.conninfo import conninfo_to_dict

_url = conninfo_to_dict(os.environ["DATABASE_URL"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _url.pop("dbname"),
        "OPTIONS": _url,
        "CONN_MAX_AGE": None,
        "TEST": {"MIGRATE": "WITHOUT_MIGRATIONS" not in os.environ},
    }
}
INSTALLED_APPS = ["jetbox.django", "djangoshop"]
SECRET_KEY, TIME_ZONE, ROOT_URLCONF = "test", "UTC", "djangoshop.urls"
ADMINS = ["admin@example.com" if django.VERSION >= (6,) else ("Admin", "admin@example.com")]
EMAIL_BACKEND, EMAIL_FILE_PATH = "django.core.mail.backends.filebased.EmailBackend", f"{os.environ['TMPDIR']}/mail"
TASKS = {
    "default": {
        "BACKEND": "jetbox.django.Backend",
        "QUEUES": ["default", "bulk"],
        "OPTIONS": {
            **adapters.OPTIONS,
            "rules": {"djangoshop.tasks.ledger.*": {"ordered": True, "skip_dead": True}},
            "task_defaults": {"max_retry_delay": "1m"},
            "task_options": {"djangoshop.*.modes.from_a_library": {"max_attempts": 2}},
            "around_enqueue": ["behavior.send_tenant"],
            "around_run": ["behavior.read_tenant"],
            "on_error": "behavior.on_error",
        },
    }
}
