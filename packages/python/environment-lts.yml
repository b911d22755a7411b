# The oldest versions that the package supports.
channels: [conda-forge]
dependencies: [python=3.11, django=5.2, django-tasks, psycopg>=3.2, pip]
