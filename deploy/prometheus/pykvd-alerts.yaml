# Alert rules for pykvd. The rules that are published for etcd work too; these add what only exists
# here, and say what to do. `check` names the check of `pykvctl doctor` that finds the same trouble.
# A critical alert is an emergency, for which a person must get up. A warning can wait for the morning.
# Rules on metrics that other services have too (grpc_*, process_*) tell members by pykvd_version.
groups:
  - name: pykvd
    rules:
      - alert: PykvdMemberDown
        expr: up{job=~".*(pykvd|etcd).*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          check: members
          summary: "{{ $labels.instance }} cannot be scraped."
          description: A cluster serves as long as a majority of its members does. Look at the member's log.

      # A job that is named only for etcd may be another cluster, such as that of Kubernetes.
      - alert: PykvdAllMembersDown
        expr: max by (job) (up{job=~".*pykvd.*"} or up and on (job) last_over_time(pykvd_version[3d])) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          check: leader
          summary: "No member of {{ $labels.job }} can be scraped."
          description: Nothing is served, unless only Prometheus is cut off. The members' logs say why they stopped; a full disk only needs room.

      # An upgrade restarts each member three times. Failed scrapes make series stale, hence last_over_time.
      - alert: PykvdMemberRestarts
        expr: >-
          changes(process_start_time_seconds[1h]) >= 5
          and changes(process_start_time_seconds[15m]) > 0
          and on (job, instance) last_over_time(pykvd_version[15m])
        labels: { severity: warning }
        annotations:
          check: members
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in an hour."
          description: If nobody restarted it, it crashes or is killed. Read its log, and look for the OOM killer or a failing liveness probe.

      # A learner has no election timeout, so it reports its last leader throughout an outage.
      # It counts as leaderless if it reaches too few members for a majority; other learners do not count.
      # During a migration an etcd may share the job; its leader is not that of pykvd.
      - alert: PykvdNoLeader
        expr: >-
          (
            etcd_server_has_leader == 0
            or etcd_server_is_learner == 1 and sum without (Local, Remote) (
              etcd_network_active_peers unless on (job, Remote) label_replace(
                max by (job, Local) (etcd_network_active_peers and on (job, instance) etcd_server_is_learner == 1),
                "Remote", "$1", "Local", "(.*)"
              )
            ) <= pykvd_cluster_voters / 2
          )
          and on (job, instance) pykvd_version
          unless on (job) (etcd_server_has_leader == 1 and on (job, instance) pykvd_version unless etcd_server_is_learner == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          check: leader
          summary: "{{ $labels.instance }} knows no leader."
          description: Writes and linearizable reads fail there. Check that a majority runs and that members reach each other's peer URLs.

      - alert: PykvdMemberHasNoLeader
        expr: >-
          etcd_server_has_leader == 0
          and on (job) (etcd_server_has_leader == 1 and on (job, instance) pykvd_version unless etcd_server_is_learner == 1)
        for: 1m
        labels: { severity: warning }
        annotations:
          check: leader
          summary: "{{ $labels.instance }} knows no leader, although other members do."
          description: Writes and linearizable reads fail there. Check its peer network.

      - alert: PykvdManyLeaderChanges
        expr: >-
          increase(etcd_server_leader_changes_seen_total[15m]) - increase(pykvd_leader_handovers_seen_total[15m]) >= 4
          unless etcd_server_is_learner == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          check: elections
          summary: "{{ $labels.instance }} saw {{ $value }} unplanned elections in 15 minutes."
          description: Often a slow disk, an overloaded machine or a lossy network; compare the disk and loop panels.

      - alert: PykvdSeveralClusters
        expr: count by (job) (count by (job, cluster_id, identity) (pykvd_cluster_info{identity!=""})) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          check: clusters
          summary: "The members of {{ $labels.job }} are {{ $value }} different clusters."
          description: Each has its own keys, and they are never merged. Choose one, stop the members of the others, move their data directories away and let them join it. Clusters that are meant to differ need a job each.

      - alert: PykvdJoinsOtherCluster
        expr: pykvd_join_other_cluster > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          check: clusters
          summary: "The --join of {{ $labels.instance }} reaches another cluster at {{ $labels.address }}."
          description: Correct --join or --initial-cluster, or choose one cluster, stop the members of the other, move their data directories away and start them again.

      - alert: PykvdEvenVoters
        expr: max by (job) (pykvd_cluster_voters) % 2 == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          check: voters
          summary: "{{ $labels.job }} has an even number of voters."
          description: It survives no more failures than with one voter less. Add a member, promote a learner, or remove a member.

      - alert: PykvdMemberLags
        expr: max by (job) (etcd_server_proposals_committed_total offset 1m) - on (job) group_right etcd_server_proposals_applied_total >= 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          check: lag
          summary: "{{ $labels.instance }} has not applied {{ $value }} entries that were committed a minute ago."
          description: Its disk, its CPU or its link is too slow for the load.

      - alert: PykvdMixedReleases
        expr: count by (job) (count by (job, version) (pykvd_version)) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          check: releases
          summary: "The members of {{ $labels.job }} run different releases."
          description: Finish the upgrade, one member at a time.

      - alert: PykvdSettingsDiffer
        expr: count by (job, flag) (count by (job, flag, value) (pykvd_setting_info)) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          check: drift
          summary: "The members of {{ $labels.job }} differ in --{{ $labels.flag }}."
          description: Give all members the same value, and restart one at a time. A changed CA file or revocation list needs no restart.

      - alert: PykvdKeysDiffer
        expr: max by (job, flag) (pykvd_peer_key_differs) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          check: drift
          summary: "The members of {{ $labels.job }} have loaded different keys for --{{ $labels.flag }}."
          description: Give all members the same key, and restart those that have loaded another. pykvctl doctor names them.

      - alert: PykvdSetupUnfinished
        expr: max by (job) (pykvd_setup_unfinished) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          check: setup
          summary: "Auth is still off in {{ $labels.job }}."
          description: Applications get no access or root's. Restore the backup if these hosts replace others; otherwise run pykvctl auth init.

      - alert: PykvdV2Unprotected
        expr: max by (job) (pykvd_v2_unprotected) > 0
        labels: { severity: warning }
        annotations:
          check: setup
          summary: "v2 auth is on and v3 auth is off in {{ $labels.job }}."
          description: Any v3 client can read and change the v2 keys. Give your v3 clients users, and run pykvctl auth init.

      - alert: PykvdNoSyncs
        expr: pykvd_unsafe_no_fsync > 0
        labels: { severity: warning }
        annotations:
          check: durability
          summary: "{{ $labels.instance }} runs with --unsafe-no-fsync."
          description: A power failure loses acknowledged writes. Restart it without that flag.

      - alert: PykvdClockWrong
        expr: abs(pykvd_clock_seconds - timestamp(pykvd_clock_seconds)) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          check: clocks
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus by {{ $value | humanizeDuration }}."
          description: Certificates, tokens and the times of revisions and backups depend on it. Set the wrong clock, and keep it right with NTP.

      - alert: PykvdCorrupt
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels: { severity: critical }
        annotations:
          check: alarms
          summary: "Member {{ $labels.server_id }} has other data than the majority."
          description: Writes are refused. Remove that member, delete its directory, add it again, then disarm the alarm. Member 0 means that no member can be blamed - restore all from the right member's snapshot, or a backup.

      - alert: PykvdMembersDiffer
        expr: increase(pykvd_consistency_checks_total{outcome="different", check!="tables"}[5m]) > 0
        labels: { severity: critical }
        annotations:
          check: alarms
          summary: "A comparison ({{ $labels.check }}) found members with different data."
          description: The leader's log names the member and what was compared.

      - alert: PykvdTableDiffers
        expr: pykvd_consistency_table_differs > 0
        labels: { severity: critical }
        annotations:
          check: integrity
          summary: "The table {{ $labels.table }} differs between the leader {{ $labels.instance }} and member {{ $labels.To }}."
          description: Writes go on, but these members may answer differently. Compare them with pykvctl, make a right member the leader, and replace the wrong members one at a time.

      - alert: PykvdStoreCorrupt
        expr: pykvd_store_corrupt > 0
        labels: { severity: critical }
        annotations:
          check: integrity
          summary: "{{ $labels.instance }} has corrupt data, and serves no keys."
          description: Its log has the commands that replace or restore it. Check its disk.

      # A pass reads 1000 records or 256 KiB a second, which is more than 25 kB of the file.
      - alert: PykvdNotCompared
        expr: time() - max by (job) (pykvd_consistency_last_pass_timestamp_seconds) > 3600 + max by (job) (etcd_mvcc_db_total_size_in_use_in_bytes) / 25000 and count by (job) (etcd_server_id) > 1
        labels: { severity: warning }
        annotations:
          check: integrity
          summary: "The members of {{ $labels.job }} were not compared in full for {{ $value | humanizeDuration }}."
          description: The other members are down or lag, the leader keeps changing, or compactions never come to an end.

      - alert: PykvdMemberNotCompared
        expr: pykvd_consistency_uncompared_seconds >= 600
        labels: { severity: warning }
        annotations:
          check: integrity
          summary: "Member {{ $labels.To }} has not been compared with the leader for {{ $value | humanizeDuration }}."
          description: It lags, is still compacting, or began with other data. Upgrade all members, which then compare the history that they share.

      - alert: PykvdNotScrubbed
        expr: time() - pykvd_scrub_last_pass_timestamp_seconds > 3600 + etcd_mvcc_db_total_size_in_use_in_bytes / 25000
        labels: { severity: warning }
        annotations:
          check: integrity
          summary: "{{ $labels.instance }} has not checked its whole store for {{ $value | humanizeDuration }}."
          description: Its disk is too slow or hangs, or its store is corrupt; see its log.

      - alert: PykvdNoSpace
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) > 0
        labels: { severity: critical }
        annotations:
          check: alarms
          summary: "Member {{ $labels.server_id }} has reached its quota."
          description: Puts are refused everywhere. pykvctl doctor says whether to compact or to delete keys; or raise --quota-backend-bytes. If the alarm then stays, run pykvctl alarm disarm. --early-compaction keeps history from filling the store again.

      - alert: PykvdQuotaLow
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          check: quota
          summary: "The store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Compact more often (--auto-compaction-retention, --early-compaction), or raise the quota.

      - alert: PykvdQuotaFull
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.95
        for: 1m
        labels: { severity: critical }
        annotations:
          check: quota
          summary: "The store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Writes are about to be refused. pykvctl doctor says whether to compact or to delete keys. --auto-compaction-retention limits the history.

      - alert: PykvdPrefixQuotaLow
        expr: >-
          max by (job, prefix) ((pykvd_prefix_quota_used_bytes / pykvd_prefix_quota_max_bytes >= 0.8
          or pykvd_prefix_quota_used_keys / pykvd_prefix_quota_max_keys >= 0.8) and pykvd_prefix_quota_enforced == 1)
        for: 10m
        labels: { severity: warning }
        annotations:
          check: prefixes
          summary: "{{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its quota."
          description: Delete keys there, or raise the limit with pykvctl quota set.

      - alert: PykvdPrefixQuotaRefuses
        expr: max by (job, prefix) (increase(pykvd_prefix_quota_exceeded_total[5m]) > 0 and pykvd_prefix_quota_enforced == 1)
        labels: { severity: warning }
        annotations:
          check: prefixes
          summary: "The quota of {{ $labels.prefix }} refuses writes."
          description: Delete keys there, or raise the limit with pykvctl quota set.

      - alert: PykvdNotCompacted
        expr: >-
          etcd_debugging_mvcc_current_revision - etcd_debugging_mvcc_compact_revision
          - (pykvd_store_skipped_revisions or 0 * etcd_debugging_mvcc_current_revision) >= clamp_min(2 * etcd_debugging_mvcc_keys_total, 100000)
          and (etcd_debugging_mvcc_compact_revision == 0 or time() - (etcd_debugging_mvcc_db_compaction_last > 0 or process_start_time_seconds) > 604800)
          unless on (job) pykvd_setting_info{flag="auto-compaction-retention", value!="0"}
        for: 1h
        labels: { severity: warning }
        annotations:
          check: compaction
          summary: "{{ $labels.instance }} keeps {{ $value }} revisions, and has not compacted for a week, or ever."
          description: Run pykvctl compaction, and start the members with --auto-compaction-retention.

      - alert: PykvdManyFailedCalls
        expr: >-
          (sum by (job, instance, grpc_method) (increase(grpc_server_handled_total{grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) >= 20)
          / sum by (job, instance, grpc_method) (increase(grpc_server_handled_total[5m])) >= 0.05
          and on (job, instance) pykvd_version
        for: 5m
        labels: { severity: warning }
        annotations:
          check: requests
          summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} calls fail on {{ $labels.instance }}."
          description: The panel of failed calls shows the codes.

      # Each method is judged alone, so that transactions that only read hide no failing Put.
      # A member without a leader has its own alerts. Under --require-auth a member refuses calls until its set-up:
      # a cluster of pykvctl init reports that state, and any other is at auth revision 1 until it has a user or role.
      # A burst of failures stays in the window for five minutes, so ten minutes mean five of failures.
      - alert: PykvdWritesFail
        expr: >-
          (sum by (job, instance, grpc_method) (increase(grpc_server_handled_total{grpc_method=~"Put|Txn|DeleteRange", grpc_code=~"Unavailable|Internal|Unknown|DataLoss"}[5m])) >= 3)
          / sum by (job, instance, grpc_method) (increase(grpc_server_handled_total{grpc_method=~"Put|Txn|DeleteRange"}[5m])) > 0.5
          and on (job, instance) pykvd_version
          unless on (job, instance) (
            etcd_server_has_leader == 0
            or (pykvd_setup_unfinished > 0 unless on (job, instance) pykvd_setting_info{flag="require-auth", value="false"})
            or (etcd_debugging_auth_revision == 1 and on (job, instance) pykvd_setting_info{flag="require-auth", value="true"})
          )
        for: 10m
        labels: { severity: critical }
        annotations:
          check: requests
          summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} calls fail on {{ $labels.instance }}."
          description: The clients' errors say why, and pykvctl doctor looks for the cause, such as a stalled audit log, a hung disk or too much load.

      - alert: PykvdManyFailedProposals
        expr: rate(etcd_server_proposals_failed_total[5m]) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          check: requests
          summary: "{{ $labels.instance }} fails {{ $value }} proposals a second."
          description: There is no leader, or it cannot reach a majority in time.

      - alert: PykvdDiskHangs
        expr: pykvd_disk_outstanding_write_seconds > 5
        labels: { severity: critical }
        annotations:
          check: disks
          summary: "A write to the {{ $labels.file }} of {{ $labels.instance }} has waited {{ $value }} s."
          description: The disk does not answer. The member hands leadership over, and fails /livez after 20 s. Its log has the path.

      - alert: PykvdSlowDisk
        expr: histogram_quantile(0.5, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.032
        for: 10m
        labels: { severity: warning }
        annotations:
          check: disks
          summary: "Half of the syncs of the log take {{ $value }} s or more on {{ $labels.instance }}."
          description: Every write waits for one. Give the member a faster disk, or one of its own.

      - alert: PykvdSlowSync
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          check: disks
          summary: "Syncing the log takes {{ $value }} s on {{ $labels.instance }}."
          description: The disk is too slow or shared with others. Every write waits for it.

      - alert: PykvdSlowCommit
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          check: disks
          summary: "Commits to the store take {{ $value }} s on {{ $labels.instance }}."
          description: Requests do not wait for them, but memory grows meanwhile (pykvd_backend_uncommitted_bytes).

      - alert: PykvdUncommitted
        expr: pykvd_backend_uncommitted_bytes > 134217728
        for: 1m
        labels: { severity: warning }
        annotations:
          check: disks
          summary: "{{ $labels.instance }} holds {{ $value | humanize1024 }}B in memory that its store has not taken yet."
          description: At 256 MiB clients are refused. The disk does not keep up, or a defragmentation of a large store is under way.

      - alert: PykvdSlowApplies
        expr: rate(etcd_server_slow_apply_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          check: requests
          summary: "{{ $labels.instance }} logs slow applies or reads."
          description: The log names the requests; large ranges and transactions are the usual ones.

      - alert: PykvdLoopLate
        expr: histogram_quantile(0.99, rate(pykvd_loop_lag_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          check: cpu
          summary: "The event loop of {{ $labels.instance }} is late by {{ $value }} s."
          description: Everything waits for it. The machine is overloaded, or single requests are very large.

      - alert: PykvdLacksCpu
        expr: rate(pykvd_loop_cpu_wait_seconds_total[5m]) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          check: cpu
          summary: "{{ $labels.instance }} waits for a CPU {{ $value | humanizePercentage }} of the time."
          description: Raise its CPU limit or priority, or move other work off its machine.

      - alert: PykvdOverloaded
        expr: >-
          (rate(pykvd_loop_cpu_seconds_total[5m]) + rate(pykvd_loop_cpu_wait_seconds_total[5m]) > 0.7 and rate(pykvd_loop_cpu_seconds_total[5m]) > 0.07)
          or pykvd_proposals_waiting_bytes > 1048576
        for: 10m
        labels: { severity: warning }
        annotations:
          check: load
          summary: "{{ $labels.instance }} has more work than it can do."
          description: pykvctl doctor and pykvctl top --by client name the client that causes it.

      - alert: PykvdPeerUnreachable
        expr: etcd_network_active_peers == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          check: links
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.Remote }}."
          description: The member is down, or its peer URL cannot be reached from there.

      - alert: PykvdPeerSlow
        expr: histogram_quantile(0.5, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          check: links
          summary: "{{ $labels.instance }} waits {{ $value }} s for member {{ $labels.To }}."
          description: The network is slow, unless one of the two lacks CPU (PykvdLacksCpu, PykvdLoopLate). Elections begin when answers come too late.

      - alert: PykvdLogStalled
        expr: pykvd_log_delay_seconds > 5 or increase(pykvd_log_dropped_lines_total[5m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          check: logs
          summary: "{{ $labels.instance }} cannot write its log lines."
          description: Nobody reads its stderr, or the disk of --log-outputs hangs or is full.

      # The second half is for releases up to 0.8, which report no budget.
      - alert: PykvdFewDescriptors
        expr: >-
          pykvd_descriptors_used / pykvd_descriptors_budget > 0.7
          or (process_open_fds / process_max_fds > 0.7 and on (job, instance) pykvd_version)
        for: 10m
        labels: { severity: warning }
        annotations:
          check: descriptors
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its descriptors."
          description: At 100 % it refuses clients. Clients that open connections without closing them, or a low limit (LimitNOFILE).

      - alert: PykvdDiskLow
        expr: >-
          pykvd_disk_available_bytes{flag="data-dir"} < ignoring (flag) group_left () (etcd_mvcc_db_total_size_in_use_in_bytes + 268435456)
          or pykvd_disk_available_bytes < 268435456
        for: 5m
        labels: { severity: warning }
        annotations:
          check: space
          summary: "{{ $labels.instance }} has {{ $value | humanize }}B free on the disk of --{{ $labels.flag }}."
          description: It needs room for the log and for a copy of its store. Delete other files there, or enlarge the disk.

      # A full disk stops its member, so the last value counts while the member is down.
      - alert: PykvdDiskFull
        expr: >-
          pykvd_disk_available_bytes < 67108864
          or (last_over_time(pykvd_disk_available_bytes[1d]) < 67108864 and on (job, instance) up == 0)
        labels: { severity: critical }
        annotations:
          check: space
          summary: "{{ $labels.instance }} has {{ $value | humanize }}B free on the disk of --{{ $labels.flag }}."
          description: The member stops when the disk is full. Delete other files there, never any below member/ or of the log, or enlarge the disk.

      - alert: PykvdMemoryLow
        expr: pykvd_memory_used_bytes / pykvd_memory_usable_bytes >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          check: memory
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory that it can get."
          description: Raise its limit or add memory; or delete keys and compact.

      - alert: PykvdMemoryFull
        expr: pykvd_memory_used_bytes / pykvd_memory_usable_bytes >= 0.95
        labels: { severity: critical }
        annotations:
          check: memory
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory that it can get."
          description: It is about to be killed, and the other members hold the same keys. Raise the limits or add memory.

      - alert: PykvdClientCertificateExpires
        expr: min by (job, common_name) (pykvd_client_certificate_expiry_timestamp_seconds) - time() < 1209600
        for: 1h
        labels: { severity: warning }
        annotations:
          check: certificates
          summary: "The certificate of the client {{ $labels.common_name }} expires in {{ $value | humanizeDuration }}."
          description: Give that client a new one, and restart it.

      # Of a CA file count the CAs that connections depend on, and the last CA to expire.
      - alert: PykvdCertificateExpires
        expr: >-
          min by (job, instance, flag, subject) (
            pykvd_certificate_expiry_timestamp_seconds{flag!~".*trusted-ca.*|cacert"}
            or pykvd_needed_ca_expiry_timestamp_seconds
            or topk by (job, instance, flag) (1, pykvd_certificate_expiry_timestamp_seconds)
          ) - time() < 1209600
        for: 1h
        labels: { severity: warning }
        annotations:
          check: certificates
          summary: "The certificate {{ $labels.subject }} of --{{ $labels.flag }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: Replace the file; it is read again without a restart. For one of --auto-tls or --peer-auto-tls, restart.

      - alert: PykvdCertificateExpired
        expr: >-
          min by (job, instance, flag) (
            pykvd_certificate_expiry_timestamp_seconds{flag!~".*trusted-ca.*|cacert"}
            or pykvd_needed_ca_expiry_timestamp_seconds
            or topk by (job, instance, flag) (1, pykvd_certificate_expiry_timestamp_seconds)
          ) < time()
        labels: { severity: critical }
        annotations:
          check: certificates
          summary: "The certificate of --{{ $labels.flag }} on {{ $labels.instance }} has expired."
          description: New connections fail. Replace the file; it is read again without a restart. For one of --auto-tls or --peer-auto-tls, restart.

      - alert: PykvdTlsReloadFailed
        expr: pykvd_tls_reload_failed{flag!~".*crl-file"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          check: certificates
          summary: "{{ $labels.instance }} cannot load the changed --{{ $labels.flag }}."
          description: It still uses the former files, and would not start again. Its log says why; a new certificate needs its key.

      - alert: PykvdRevocationListUnusable
        expr: pykvd_tls_reload_failed{flag=~".*crl-file"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          check: certificates
          summary: "{{ $labels.instance }} cannot load --{{ $labels.flag }}, and so refuses every certificate."
          description: Its log says why. Correct the file; it is read again without a restart.

      # A leader that knows of no backup reports the time since 1970, which is above 1e9 seconds.
      # The hour leaves time for a slow first upload, and for a new leader to list the archive.
      # With `for` that hour would begin anew at a failed scrape or a leader change, so the rule counts the job's minutes.
      - alert: PykvdBackupOld
        expr: >-
          last_over_time(pykvd_backup_snapshot_age_seconds[5m]) > 2 * last_over_time(pykvd_backup_interval_seconds[5m]) + 600
          and on (job) count_over_time(
            max by (job) (
              last_over_time(pykvd_backup_snapshot_age_seconds[5m]) > 2 * last_over_time(pykvd_backup_interval_seconds[5m]) + 600
            )[1h:1m]
          ) >= 60
        labels: { severity: critical }
        annotations:
          check: backups
          summary: >-
            {{ if gt $value 1e9 }}{{ $labels.instance }} knows of no snapshot: it cannot list its archive, or has not written one yet.
            {{- else }}The last snapshot in the archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} old.{{ end }}
          description: The member's log says why; /health?verbose has the last error.

      - alert: PykvdBackupLags
        expr: pykvd_backup_restorable_age_seconds > pykvd_backup_allowed_age_seconds + 300
        for: 5m
        labels: { severity: warning }
        annotations:
          check: backups
          summary: >-
            {{ if gt $value 1e9 }}{{ $labels.instance }} knows of no moment that its archive can restore.
            {{- else }}The newest moment that the archive of {{ $labels.instance }} can restore is {{ $value | humanizeDuration }} old.{{ end }}
          description: What is written meanwhile is lost if all members are. The store is unreachable, full or too slow, or has lost objects; /health?verbose says which.

      - alert: PykvdBackupFails
        expr: pykvd_backup_failing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          check: backups
          summary: "{{ $labels.instance }} cannot write the archive, or does not find the leader's backups in it."
          description: /health?verbose has the error. All members need the same --backup-to, a bucket or a directory that all mount.

      - alert: PykvdBackupKeyMissing
        expr: pykvd_backup_key_missing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          check: backups
          summary: "The backup key of {{ $labels.instance }} cannot read older backups."
          description: Add the earlier key as a further line of --backup-key-file, and restart the members.

      - alert: PykvdStoreBehindBackup
        expr: pykvd_backup_store_behind > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          check: backups
          summary: "{{ $labels.instance }} has started empty or behind its archive, and lacks data of it."
          description: Restore them with pykvctl backup restore --replace, or accept the loss with pykvctl backup retire. pykvctl doctor prints both commands.

      - alert: PykvdBackupNotOnAll
        expr: count by (job) (pykvd_backup_failures_total) < count by (job) (etcd_server_id)
        for: 1h
        labels: { severity: warning }
        annotations:
          check: backups
          summary: "Only {{ $value }} members of {{ $labels.job }} run with --backup-to."
          description: There are no backups while another one leads. Give all members the same --backup-to.
