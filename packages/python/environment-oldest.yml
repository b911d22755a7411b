# The lower bounds in pyproject.toml.
channels: [conda-forge]
dependencies:
  - python=3.11
  - django==5.2
  - django-tasks==0.11.0 # the oldest version that could be installed from conda-forge
  - sqlalchemy==2.0.25
  - greenlet
  - psycopg==3.2.3
  - psycopg-pool
  - asyncpg==0.27.0
  - pydantic==2.11.3
