# Prometheus alerts: list this file under rule_files. docs/operations.md says what to do for each.
# If one Prometheus monitors several installations, add their label to every absent(…) and by (…).
# {consumer!=""} excludes the metrics of prometheus-nats-exporter, which have the same names and exist even without a worker.
groups:
  - name: jetbox
    rules:
      - alert: JetboxNoRelayPublishes
        expr: absent(outbox_relay_active == 1)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: No relay is publishing. Jobs stay in the outbox, and none are lost.
          description: Run jetbox status. If the relay is paused, run jetbox resume relay. If no relay is running, start one. Otherwise check the relay's log.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxMessagesWaitInTheOutbox
        expr: max(outbox_oldest_pending_age_seconds) > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The oldest job has been waiting in the outbox for {{ $value | humanizeDuration }}."
          description: Run jetbox status and jetbox doctor. A stream may be full because its workers are slow or stopped, or NATS may have run out of disk space and need a restart.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxMessagesWaitForTheirTurn
        expr: min_over_time(outbox_waiting_messages[30m]) > 0 and delta(outbox_waiting_messages[30m]) >= 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} jobs{{ with $labels.subject }} on {{ . }}{{ end }} are waiting for their turn, and the backlog has not shrunk in half an hour."
          description: Run jetbox status. A dead letter may be blocking its key, or the subject's limit may be too low for the incoming rate.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      # jetbox up and jetbox api export the first metric. The second is the relay's, for installations that run neither.
      - alert: JetboxJobsAreOverdue
        expr: |
          max by (subject) (jetbox_oldest_overdue_job_age_seconds) > 900
          or (max(min_over_time(outbox_waiting_messages_for_retry[1h])) > 0 unless on () jetbox_unfinished_jobs)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Jobs{{ with $labels.subject }} on {{ . }}{{ end }} have been overdue or failing for more than 15 minutes."
          description: Run jetbox status. It shows the cause and the last error of each subject.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxSubscriptionGap
        expr: outbox_subscription_gap > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The subscription to {{ $labels.stream }} has stopped, because events are missing from the stream."
          description: Run jetbox status. It shows the missing period, and the commands to replay it from the publisher (jetbox replay) or to skip it (jetbox subscription accept-gap).
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxSubscriptionStalled
        expr: outbox_subscription_stalled > 0 unless outbox_subscription_gap > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The subscription to {{ $labels.stream }} is making no progress."
          description: Run jetbox status. It shows the subscription's last error.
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
          summary: No worker is running, or Prometheus cannot reach any. Jobs stay in NATS, and none are lost.
          description: Start a worker. If workers are running, check that Prometheus scrapes their /metrics.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      - alert: JetboxConsumerStandsStill
        expr: |
          max by (stream, consumer) (jetstream_consumer_num_pending{consumer!=""} + jetstream_consumer_num_ack_pending) > 0
          unless
          sum by (stream, consumer) (rate(inbox_processed_messages_total{outcome!="returned"}[10m])) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} jobs are waiting for the consumer {{ $labels.consumer }} of {{ $labels.stream }}, and its workers are not finishing any."
          description: "Run jetbox status. If the consumer is paused, run jetbox resume consumer. Otherwise check the workers' logs: Postgres may be unreachable, or a handler may be hanging."
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts

      # The last line detects the first dead letter. Its counter starts at 1, which increase() does not see as a change.
      - alert: JetboxDeadLetters
        expr: |
          increase(outbox_dead_messages_total[10m]) > 0
          or increase(inbox_processed_messages_total{outcome="dead"}[10m]) > 0
          or (inbox_processed_messages_total{outcome="dead"} unless inbox_processed_messages_total{outcome="dead"} offset 10m)
        labels: {severity: ticket}
        annotations:
          summary: "Jobs{{ with $labels.subject }} on {{ . }}{{ end }} have become dead letters and need attention."
          description: Run jetbox dead list to see the errors. Fix the cause, then run jetbox dead redrive --all, or jetbox dead discard --all --yes.
          runbook_url: https://github.com/jetboxhq/jetbox/blob/main/docs/operations.md#alerts
