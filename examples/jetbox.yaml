# jetbox.yaml: this file shows every key, with its default value unless a comment says otherwise. All keys are
# optional. Flags and environment variables (shown in parentheses) take precedence over the file.
#
# A duration is a number with a unit, such as 30s, 24h or 14d. A size may have a unit: 10GB is 10,000,000,000 bytes, and 10GiB is
# 10,737,418,240. Top-level keys that begin with x- are ignored, so you can use them for YAML anchors.

# The streams that `jetbox relay` creates or updates. Settings that you omit are left unchanged
# in an existing stream, so for a stream that another program created, list only what you want to
# change. Without this section there is one stream, JOBS, which is not modified if it already exists.
streams:
  - name: JOBS # letters, digits, - and _
    subjects: [jobs.>] # the subjects that the stream accepts: * matches one token, and > all remaining tokens
    # When NATS deletes a message: with workqueue, once a worker has processed it; with interest, once
    # all consumers have; with limits, when one of the limits below is reached.
    retention: workqueue
    storage: file # or memory
    replicas: 1 # use 3 on a cluster to survive the loss of one server
    duplicate_window: 2m # how long NATS detects duplicates; the inbox detects later ones
    # Size limits. While the stream is full, the relay waits, and no message is dropped. Unlimited by default.
    # max_msgs: 1_000_000
    # max_bytes: 10_737_418_240
    # NATS deletes older messages even if they are unprocessed, and their status is then `expired`. Unlimited by default.
    # max_age: 168h

# Streams of other services, whose events are imported into this outbox. None by default. See docs/events.md.
#
# subscriptions:
#   - stream: ORDERS # it must have retention: limits
#     subjects: [orders.placed, orders.paid] # events on other subjects are ignored
#     start: beginning # or now, or a time such as 2026-11-22T10:00:00Z
#     nats: shared # the stream is on the server in SHARED_NATS_URL; the default is the server in NATS_URL

# Periodic jobs (cron schedules). None by default. docs/schedules.md says when they run.
#
# schedules:
#   - name: nightly-report
#     cron: "0 3 * * *" # or "@daily", or "@every 10s"
#     time_zone: Europe/Berlin # UTC by default
#     subject: jobs.report
#     payload: '{"days": 1}' # JSON, in quotes
#     key: reports # key and headers work like the outbox columns of the same names
#     headers: {team: finance}
#     priority: 0 # from -100 to 100; it needs a rule with at_once or per_second
#     overlap: skip # skip a run while the previous one is unfinished; use queue to enqueue it anyway

# Ordering and limits. Each rule applies to the subjects that match its pattern. None by default.
# docs/order-and-limits.md explains them.
#
# subjects:
#   - subject: jobs.order.>
#     ordered: true # messages with the same key are processed in the order in which they were enqueued
#     skip_dead: true # continue after a dead letter; by default it blocks its key until it is redriven or discarded
#   - subject: jobs.api
#     at_once: 10 # the concurrency limit, across all workers
#     at_once_per_key: 2
#     per_second: 100 # the rate limit: how many messages may start per second
#     per_second_per_key: 0.5 # one every two seconds
#     burst: 1 # how many messages may start together after an idle period
#   - subject: jobs.order.note
#     override: true # required to exempt a subject from the order or the limits of a wider rule
#   - subject: jobs.import.>
#     fair: true # round-robin across keys, so that a key with many messages does not delay the others

# Several databases for one `jetbox relay`. None by default. Each entry has its own streams,
# schedules and subjects, and those sections must then be absent from the top level.
#
# A worker serves one database, as in `jetbox worker --database orders`, and consumes worker.stream
# or else the first stream of that entry. All workers share the handlers below, so a handler for
# *.email applies to every database.
#
# If one database is unreachable, the relays of the others continue. /readyz lists each problem, and returns
# 200 as long as one relay is working. Log lines and metrics have a database label. The alert
# JetboxNoRelayPublishes does not fire while any relay is publishing, so add an alert per database, with
# outbox_relay_active{database="orders"}.
#
# databases:
#   - name: orders # the URL is in ORDERS_DATABASE_URL, or in the file that ORDERS_DATABASE_URL_FILE points to
#     streams: [{name: ORDERS, subjects: [orders.>]}]
#   - name: billing
#     streams: [{name: BILLING, subjects: [billing.>]}]

relay:
  retention: 24h # how long published messages are kept for replay (OUTBOX_RETENTION)
  lease: 4s # how long after the leader's death another relay takes over
  fallback_poll: 30s # how often an idle relay polls Postgres, and how long a frozen one may go unnoticed
  # The relay compares the messages that it published with the inboxes in this database, and
  # republishes the missing ones. This is how long it waits before comparing.
  confirm_grace: 5s
  # Publish a message only after the standby with this application_name has written it to disk,
  # so that a failover cannot roll back a published message (PUBLISH_AFTER_STANDBY).
  # publish_after_standby: standby1
  drain_timeout: 10s # how long batches in progress may take when the relay stops (SHUTDOWN_TIMEOUT)

worker:
  stream: JOBS # the stream to consume; the default is the first one
  consumer: worker # the durable consumer, and its name in jetbox.inbox
  # The subjects that this worker consumes. On a work queue the default is all subjects, and a
  # message without a handler becomes a dead letter after unhandled_timeout. On other streams the
  # default is the handlers' subjects.
  # To split a work queue between two kinds of worker, give each its own
  # consumer and subjects that do not overlap.
  # subjects: [jobs.email, jobs.invoice, jobs.thumbnail, jobs.card]
  batch: 500 # the maximum number of jobs per transaction of a handler with own_transaction: false
  concurrency: 8 # how many transactions run concurrently, each on its own Postgres connection; the default is lower on a small database
  calls: 32 # the most concurrent HTTP requests and commands; omit this key to let each handler start with 4
  # handler_timeout: 1m # an attempt fails after this time; the default is 10m, or 30s for a handler that holds a transaction
  ack_wait: 30s # how long NATS waits for an unresponsive worker before it redelivers a message (ACK_WAIT)
  # max_attempts: 5 # attempts for the handlers without limits of their own; by default, a job is retried for almost a day
  retry_delay: 1s # the delay before the first retry; it doubles with each further retry
  unhandled_timeout: 1d # how long a job waits for a worker that handles its subject before it becomes a dead letter
  # How long the inbox keeps finished messages. An older message becomes a dead letter, unless
  # it has been waiting in Postgres the whole time. This period must be longer than the relay's
  # retention (INBOX_RETENTION).
  retention: 336h
  drain_timeout: 25s # how long work in progress may take when the worker stops (SHUTDOWN_TIMEOUT)

  # Named queues have their own backlog and capacity, so that their handlers do not delay the
  # others. Omitted settings are inherited from the worker. See docs/workers.md.
  # queues:
  #   bulk: {calls: 4, concurrency: 2, batch: 100}

  # Each handler needs one of sql, http and exec. docs/handlers.md explains them. Without handlers,
  # the worker has four built-in ones for testing: jobs.echo, jobs.sleep, jobs.flaky and jobs.fail.
  #
  # handlers:
  #   - subject: jobs.email # or a pattern
  #     sql: app.send_email # CREATE FUNCTION app.send_email(m jetbox.message) RETURNS json …
  #     role: app_worker # run the function with this role's privileges instead of the worker's
  #     own_transaction: true # false runs many jobs in one transaction, which is faster, but they share now(), locks and settings
  #     give_up_after: 3d # retry a failing message for this long, instead of almost a day
  #     retry_delay: 10s # the delay before the first retry of this handler
  #     max_retry_delay: 1h # the delay doubles up to this value
  #   - subject: jobs.invoice
  #     http: https://billing.example.com/hook # or http_from_env: BILLING_URL, which reads the URL from that variable
  #     final_statuses: [410, 422] # statuses that are not retried; by default, none
  #     headers: {X-Team: billing}
  #     headers_from_env: {Authorization: BILLING_AUTHORIZATION} # or BILLING_AUTHORIZATION_FILE
  #     sign_with: BILLING_SECRET # adds the headers of Standard Webhooks; or BILLING_SECRET_FILE
  #     allow_private: true # allow a public host name to resolve to a private address, which is refused by default
  #     timeout: 10s # the timeout of one attempt; the default is handler_timeout
  #   - subject: jobs.thumbnail
  #     exec: [/usr/local/bin/thumbnail, --size, "200"] # run directly, without a shell
  #     listen: [images.uploaded] # events for which jetbox.publish enqueues a job on this subject
  #     queue: bulk # one of worker.queues; the default is the queue named default
  #     env: [RENDERER] # environment variables to pass on, in addition to basic ones such as PATH
  #     declined_codes: [3] # exit statuses that mean a negative result (declined), not a failure
  #     final_codes: [65] # exit statuses that are not retried; by default, none
  #     keep_log: true # keep the last 16 KB of stderr for every attempt, not only for the last failed one
  #     max_attempts: 3 # overrides worker.max_attempts for this handler
  #     then: jobs.upload # the subject of the next step, which receives the result: docs/steps.md
  #     on_declined: jobs.sorry # the subject of the next step after a negative result, instead of then
  #     on_dead: jobs.refund # the subject of a message that reports a dead letter
  #   - subject: jobs.card
  #     http: https://pay.example.com/charges
  #     answers: later # the message is done only when an external service sends its answer; for in_transaction, see docs/exactly-once.md
  #     timeout: 24h # how long to wait for the answer; this is the default
