# Alert rules for the queues and schedules that `pykvctl queue metrics --listen` serves.
# Name its scrape job "job-queues": pykvd-alerts.yaml takes a job with "pykvd" or "etcd" in its name for a cluster.
# Change the times to what your jobs can tolerate.
groups:
  - name: pykvd-jobs
    rules:
      # A failed read fails the scrape, and all rules below are then silent.
      - alert: PykvdJobMetricsMissing
        expr: up{job="job-queues"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The queues and schedules at {{ $labels.instance }} cannot be scraped."
          description: "`pykvctl queue metrics` has ended, or cannot read the store. Its standard error says why."

      # The age shows a backlog in a queue of any size, and also when its workers are gone or stuck.
      - alert: PykvdJobsWait
        expr: pykvd_queue_oldest_ready_seconds > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A job of {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}."
          description: The workers are gone, stuck or too few. `pykvctl queue show` lists them with their jobs.

      - alert: PykvdJobsFailed
        expr: pykvd_queue_jobs{state="failed"} > 0
        labels: { severity: warning }
        annotations:
          summary: "Dead letters in {{ $labels.queue }}: {{ $value }}."
          description: "`pykvctl queue failed` shows their errors, and `pykvctl queue retry` runs them again."

      - alert: PykvdScheduleOverdue
        expr: time() - pykvd_schedule_next_run_timestamp_seconds > 300
        labels: { severity: warning }
        annotations:
          summary: "The next run of {{ $labels.schedule }} is {{ $value | humanizeDuration }} late."
          description: No process serves this schedule, or its last run still goes on. If the schedule is retired, delete its keys.

      - alert: PykvdScheduleFailed
        expr: pykvd_schedule_last_run_failed == 1
        labels: { severity: warning }
        annotations:
          summary: "The last run of {{ $labels.schedule }} has failed, or its process has died."
          description: "`pykvctl schedule status` names the host and the error."
