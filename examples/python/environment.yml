channels: [conda-forge]
dependencies: [python=3.13, django>=6.0, sqlalchemy>=2.1, flask>=3.1, psycopg>=3.2, mypy]
