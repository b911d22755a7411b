# Python 3.14, which evaluates annotations lazily.
channels: [conda-forge]
dependencies: [python=3.14, django>=6.0, psycopg>=3.2, psycopg-pool, pydantic>=2.11, pip]
