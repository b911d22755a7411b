channels: [conda-forge]
dependencies:
  - python=3.13
  - django>=6.0
  - sqlalchemy>=2.1
  - greenlet
  - psycopg>=3.2
  - psycopg-pool
  - psycopg2
  - asyncpg
  - pydantic>=2.11
  - sentry-sdk
  - opentelemetry-sdk
  - mypy
  - ruff
  - pip
  # for RECIPES.md
  - alembic
  - fastapi-core
  - flask
  - flask-sqlalchemy
  - httpx
  - pytest
  - uvicorn
