# The publisher keeps its events in a stream with retention: limits. It knows nothing about its subscribers.
streams:
  - {name: JOBS, subjects: [jobs.>]}
  - {name: ORDERS, subjects: [orders.>], retention: limits, max_age: 30d}
