# Alerts for Prometheus: name this file under rule_files. docs/operations.md says what to do for each.
# Where one Prometheus watches several installations, add their label to every absent(…) and by (…).
# {consumer!=""} leaves out the metrics of the same name that prometheus-nats-exporter has: they go on without a worker.
groups:
  - name: jetbox
    rules:
      - alert: JetboxNoRelayPublishes
        expr: absent(outbox_relay_active == 1)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: No relay publishes. Messages wait in the outbox; none is lost.
          description: Run jetbox status. If the relay is paused, run jetbox resume relay. If none runs, start one. Else its log says what it lacks.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxMessagesWaitInTheOutbox
        expr: max(outbox_oldest_pending_age_seconds) > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The oldest message has waited in the outbox for {{ $value | humanizeDuration }}."
          description: Run jetbox status and jetbox doctor. Often a stream is full because its workers are slow or gone. Or NATS had no room on its disk, and needs a restart.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxMessagesWaitForTheirTurn
        expr: min_over_time(outbox_waiting_messages[30m]) > 0 and delta(outbox_waiting_messages[30m]) >= 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} messages{{ with $labels.subject }} on {{ . }}{{ end }} have waited for their turn for half an hour, and they do not get fewer."
          description: Run jetbox status. A dead letter may hold up its key, or the limit of the subject is too low for what comes in.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxSubscriptionGap
        expr: outbox_subscription_gap > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The subscription to {{ $labels.stream }} has stopped, because events are missing from the stream."
          description: Run jetbox status. It shows the missing period, and the commands to replay it from the publisher (jetbox replay) or to skip it (jetbox subscription accept-gap).
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxSubscriptionBehind
        expr: outbox_subscription_lag_seconds > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The subscription to {{ $labels.stream }} is {{ $value | humanizeDuration }} behind."
          description: Run jetbox status. If the subscription falls further behind than the stream's max_age, it loses events.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxNoWorker
        expr: absent(jetstream_consumer_num_pending{consumer!=""})
        for: 5m
        labels: {severity: page}
        annotations:
          summary: No worker runs, or Prometheus does not reach any. Messages wait in NATS; none is lost.
          description: Start a worker. If workers run, look whether Prometheus reads their /metrics.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxConsumerStandsStill
        expr: |
          max by (stream, consumer) (jetstream_consumer_num_pending{consumer!=""} + jetstream_consumer_num_ack_pending) > 0
          unless
          sum by (stream, consumer) (rate(inbox_processed_messages_total{outcome!="returned"}[10m])) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} messages wait for the consumer {{ $labels.consumer }} of {{ $labels.stream }}, and its workers finish none."
          description: "Run jetbox status. If the consumer is paused, run jetbox resume consumer. Else look at the workers' log: Postgres may be away, or a handler hangs."
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      # The last line is for a first dead letter: its counter begins at 1, which is no increase.
      - alert: JetboxDeadLetters
        expr: |
          increase(outbox_dead_messages_total[10m]) > 0
          or increase(inbox_processed_messages_total{outcome="dead"}[10m]) > 0
          or (inbox_processed_messages_total{outcome="dead"} unless inbox_processed_messages_total{outcome="dead"} offset 10m)
        labels: {severity: ticket}
        annotations:
          summary: "Messages{{ with $labels.subject }} on {{ . }}{{ end }} failed for good. They wait for a person."
          description: Run jetbox dead list for the reasons. Repair the cause, then run jetbox dead redrive --all, or jetbox dead discard --all --yes.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts
