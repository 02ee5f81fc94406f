# Alert rules for pykvd. The rules that are published for etcd work too; these add what only exists
# here, and say what to do.
groups:
  - name: pykvd
    rules:
      - alert: PykvdMemberDown
        expr: up{job=~".*(pykvd|etcd).*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: A cluster serves as long as a majority of its members does. Look at the member's log.

      - alert: PykvdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader."
          description: Writes and linearizable reads fail there. Check that a majority runs and that members reach each other's peer URLs.

      - alert: PykvdManyLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) >= 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} leaders come in 15 minutes."
          description: Often a slow disk, an overloaded machine or a lossy network; compare the disk and loop panels.

      - alert: PykvdCorrupt
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Member {{ $labels.server_id }} has other data than the majority."
          description: Writes are refused. Remove that member, delete its directory, add it again, then disarm the alarm. Member 0 means that no majority agrees - restore a backup.

      - alert: PykvdMembersDiffer
        expr: increase(pykvd_consistency_checks_total{outcome="different"}[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A comparison ({{ $labels.check }}) found members with different data."
          description: The leader's log names the member and what was compared.

      - alert: PykvdNotCompared
        expr: sum by (job) (increase(pykvd_consistency_checks_total{check="slice", outcome="equal"}[30m])) == 0 and count by (job) (etcd_server_id) > 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The members of {{ $labels.job }} were not compared for an hour."
          description: A member is down or lags, or compactions never come to an end.

      - alert: PykvdNoSpace
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Member {{ $labels.server_id }} has reached its quota."
          description: Puts are refused everywhere. Compact and defragment every member, or raise --quota-backend-bytes; the alarm then ends by itself.

      - alert: PykvdQuotaLow
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Compact more often (--auto-compaction-retention), defragment, or raise the quota.

      - alert: PykvdManyFailedCalls
        expr: >-
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} calls fail on {{ $labels.instance }}."
          description: The panel of failed calls shows the codes.

      - alert: PykvdManyFailedProposals
        expr: rate(etcd_server_proposals_failed_total[15m]) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value }} proposals a second."
          description: There is no leader, or it cannot reach a majority in time.

      - alert: PykvdDiskHangs
        expr: pykvd_disk_outstanding_write_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: "A write to the {{ $labels.file }} of {{ $labels.instance }} has waited {{ $value }} s."
          description: The disk does not answer. The member hands leadership over, and fails /livez after 20 s. Its log has the path.

      - alert: PykvdSlowSync
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Syncing the log takes {{ $value }} s on {{ $labels.instance }}."
          description: The disk is too slow or shared with others. Every write waits for it.

      - alert: PykvdSlowCommit
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Commits to the store take {{ $value }} s on {{ $labels.instance }}."
          description: Requests do not wait for them, but memory grows meanwhile (pykvd_backend_uncommitted_bytes).

      - alert: PykvdUncommitted
        expr: pykvd_backend_uncommitted_bytes > 134217728
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds {{ $value | humanize1024 }}B in memory that its store has not taken yet."
          description: At 256 MiB clients are refused. The disk does not keep up, or a defragmentation of a large store is under way.

      - alert: PykvdSlowApplies
        expr: rate(etcd_server_slow_apply_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} logs slow applies or reads."
          description: The log names the requests; large ranges and transactions are the usual ones.

      - alert: PykvdLoopLate
        expr: histogram_quantile(0.99, rate(pykvd_loop_lag_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The event loop of {{ $labels.instance }} is late by {{ $value }} s."
          description: Everything waits for it. The machine is overloaded, or single requests are very large.

      - alert: PykvdPeerUnreachable
        expr: etcd_network_active_peers == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.Remote }}."
          description: The member is down, or its peer URL cannot be reached from there.

      - alert: PykvdPeerSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} waits {{ $value }} s for member {{ $labels.To }}."
          description: Compare with --heartbeat-interval; elections begin when answers come too late.

      - alert: PykvdFewDescriptors
        expr: process_open_fds / process_max_fds > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its descriptors."
          description: Clients that open connections without closing them, or a low limit (LimitNOFILE).

      - alert: PykvdCertificateExpires
        expr: pykvd_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.subject }} of --{{ $labels.flag }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: Replace the file; it is read again without a restart. For one of --auto-tls, delete it and restart.

      - alert: PykvdBackupOld
        expr: pykvd_backup_snapshot_age_seconds > 2 * pykvd_backup_interval_seconds + 600
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The last snapshot in the archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} old."
          description: The member's log says why; /health?verbose has the last error.

      - alert: PykvdBackupLags
        expr: pykvd_backup_restorable_age_seconds > pykvd_backup_allowed_age_seconds + 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The newest moment that the archive of {{ $labels.instance }} can restore is {{ $value | humanizeDuration }} old."
          description: What is written meanwhile is lost if all members are. The store is unreachable, full or too slow, or has lost objects; /health?verbose says which.
