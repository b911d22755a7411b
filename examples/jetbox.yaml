# jetbox.yaml: all keys, each with its default unless a comment says otherwise. Every key is
# optional. Flags and variables win; the variable is in parentheses.
#
# A time is a number with a unit, such as 30s, 24h or 14d. A size may have one, too: 10GB is 10,000,000,000 bytes, and 10GiB is
# 10,737,418,240. Top-level keys that begin with x- are for YAML's aliases.

# The streams that `jetbox relay` creates, or brings to this shape. It leaves
# alone what a stream has and this file does not mention: write only what you want
# to change in a stream that another program has made. Without this section there is
# one stream, JOBS, and if it exists it stays as it is.
streams:
  - name: JOBS # letters, digits, - and _
    subjects: [jobs.>] # of the messages that the stream takes: * stands for one token, > for the rest
    # workqueue drops a message when its worker has done it, interest when all consumers have,
    # and limits when one of the limits below says so.
    retention: workqueue
    storage: file # or memory
    replicas: 1 # 3 on a cluster: one server may fail
    duplicate_window: 2m # how long NATS itself recognises a repeated message; later, the inbox does
    # While the stream is full, the relay waits, and nothing is dropped. None by default.
    # max_msgs: 1_000_000
    # max_bytes: 10_737_418_240
    # NATS drops older messages, done or not. Those that no worker has processed are `expired`. None by default.
    # max_age: 168h

# Streams of other services, whose events are imported into this outbox. None by default. See docs/events.md.
#
# subscriptions:
#   - stream: ORDERS # it must have retention: limits
#     subjects: [orders.>]
#     start: beginning # or now, or a time such as 2026-11-22T10:00:00Z
#     nats: shared # the stream is on the server in SHARED_NATS_URL; the default is the server in NATS_URL

# Messages that repeat. None by default. docs/schedules.md says when they run.
#
# schedules:
#   - name: nightly-report
#     cron: "0 3 * * *" # or "@daily", or "@every 10s"
#     time_zone: Europe/Berlin # UTC by default
#     subject: jobs.report
#     payload: '{"days": 1}' # JSON, in quotes
#     key: reports # key and headers are as in the outbox
#     headers: {team: finance}
#     overlap: skip # or queue: send the next one although the last is not done

# Rules for order and limits, each for the subjects that match its pattern. None by default.
# docs/order-and-limits.md explains them.
#
# subjects:
#   - subject: jobs.order.>
#     ordered: true # the effects of one key's messages commit in the order of the outbox
#     skip_dead: true # a key goes on after a dead letter; by default it waits for a person
#   - subject: jobs.api
#     at_once: 10 # messages at work, on all workers together
#     at_once_per_key: 2
#     per_second: 100 # messages that begin in a second
#     per_second_per_key: 0.5 # one in two seconds
#   - subject: jobs.import.>
#     fair: true # keys take turns: one with many messages does not hold up the others

# Several databases for one `jetbox relay`. None by default. Each entry has its own streams,
# schedules and subjects; then the file has none above.
#
# A worker works on one database, such as `jetbox worker --database orders`, and takes the first
# stream of that entry, or worker.stream. All workers share the handlers below, so the subject
# *.email matches the e-mails of each database.
#
# If a database is away, the relays of the others go on. /readyz names each problem, and answers
# 200 while one relay works. Log lines and metrics have the label database. The alert
# JetboxNoRelayPublishes is silent while any relay publishes, so add one for each database, with
# outbox_relay_active{database="orders"}.
#
# databases:
#   - name: orders # the URL is in ORDERS_DATABASE_URL, or in a file that ORDERS_DATABASE_URL_FILE names
#     streams: [{name: ORDERS, subjects: [orders.>]}]
#   - name: billing
#     streams: [{name: BILLING, subjects: [billing.>]}]

relay:
  retention: 24h # sent messages stay for replay (OUTBOX_RETENTION)
  lease: 4s # after this time another relay takes over from one that has died
  fallback_poll: 30s # how often an idle relay polls Postgres, and how long a frozen one may go unnoticed
  # The relay compares the messages that it published with the inboxes in this database, and
  # publishes the missing ones again. It waits this long before it compares.
  confirm_grace: 5s
  # Publish only what the standby with this application_name has on disk, so that a
  # failover to it takes back no published message (PUBLISH_AFTER_STANDBY).
  # publish_after_standby: standby1
  drain_timeout: 10s # how long batches in progress may take when the relay stops (SHUTDOWN_TIMEOUT)

worker:
  stream: JOBS # the first stream
  consumer: worker # the durable consumer, and its name in jetbox.inbox
  # The subjects that this worker takes from its stream. By default these are all of a
  # work queue, where a message without a handler becomes a dead letter, and those of the
  # handlers on other streams. Two workers on one work queue need subjects that do not
  # overlap, and a consumer each.
  # subjects: [jobs.email, jobs.invoice, jobs.thumbnail, jobs.card]
  batch: 500 # messages that share a transaction at most
  concurrency: 8 # batches that run at once, each on its own connection to Postgres
  calls: 32 # HTTP endpoints and commands that run at once
  handler_timeout: 30s # then a handler's attempt has failed
  ack_wait: 30s # NATS delivers a message again if its worker is silent for this time (ACK_WAIT)
  max_attempts: 5 # then the message is a dead letter, where its handler has no give_up_after
  retry_delay: 1s # before the second attempt; each later one waits twice as long
  # How long the inbox remembers finished messages. An older message becomes a dead letter, even
  # if it never ran. This must be longer than the relay's retention (INBOX_RETENTION).
  retention: 336h
  drain_timeout: 25s # how long work in progress may take when the worker stops (SHUTDOWN_TIMEOUT)

  # Each handler has one of sql, http and exec. docs/handlers.md explains them. Without handlers,
  # the worker has four to try: jobs.echo, jobs.sleep, jobs.flaky and jobs.fail.
  #
  # handlers:
  #   - subject: jobs.email # or a pattern
  #     sql: app.send_email # CREATE FUNCTION app.send_email(m jetbox.message) RETURNS json …
  #     role: app_worker # the function has the rights of this role; by default those of the worker
  #     own_transaction: true # each message runs in a transaction of its own; by default many share one
  #     give_up_after: 3d # a message that fails is tried again for so long; by default max_attempts times
  #   - subject: jobs.invoice
  #     http: https://billing.example.com/hook
  #     headers: {X-Team: billing}
  #     headers_from_env: {Authorization: BILLING_AUTHORIZATION} # or BILLING_AUTHORIZATION_FILE
  #     sign_with: BILLING_SECRET # adds the headers of Standard Webhooks; or BILLING_SECRET_FILE
  #     allow_private: true # a public name may have a private address; by default it is not called
  #     timeout: 10s # of one attempt; by default handler_timeout
  #   - subject: jobs.thumbnail
  #     exec: [/usr/local/bin/thumbnail, --size, "200"] # without a shell
  #     env: [RENDERER] # variables that the command gets beside PATH and the like
  #     declined_codes: [3] # exit statuses with which the answer is no
  #     final_codes: [65] # exit statuses after which no other attempt helps; by default almost all
  #     keep_log: true # keeps the last 16 KB of stderr of each run; by default those of the last failed one
  #     max_attempts: 3 # of this handler alone
  #     then: jobs.upload # the subject of the next step, which gets the result: docs/steps.md
  #     on_declined: jobs.sorry # the subject of the next step after a no, in place of then
  #     on_dead: jobs.refund # the subject of a message that reports a dead letter
  #   - subject: jobs.card
  #     http: https://pay.example.com/charges
  #     answers: later # the message is done when its answer comes from outside
  #     timeout: 24h # until then, which is the default
