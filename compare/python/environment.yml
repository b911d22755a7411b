channels: [conda-forge]
dependencies: [python=3.11, django=5.2, django-tasks, psycopg>=3.2, celery>=5.6, redis-py, redis-server]
