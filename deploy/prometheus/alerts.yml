# Alert rules for Malachi. docs/operators/alerts.md says how to install them and what to do when one fires.
groups:
  - name: malachi-outages
    rules:
      - alert: MalachiNodeDown
        expr: up{job="malachi"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook: docs/operators/alerts.md#malachinodedown

      - alert: MalachiCoreUnresponsive
        expr: malachi_core_sample_age_seconds > 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The core thread of {{ $labels.instance }} does not answer"
          runbook: docs/operators/alerts.md#malachicoreunresponsive

      - alert: MalachiWritesStopped
        expr: malachi_stopped_ranges + malachi_segments_unavailable > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Ranges on {{ $labels.instance }} reject writes"
          runbook: docs/operators/alerts.md#malachiwritesstopped

      - alert: MalachiNoWriteQuorum
        expr: increase(malachi_replication_commits_total{result="no_quorum"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Appends on {{ $labels.instance }} timed out without a quorum"
          runbook: docs/operators/alerts.md#malachinowritequorum

      - alert: MalachiRaftGroupLeaderless
        expr: malachi_raft_groups_leaderless > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A Raft group on {{ $labels.instance }} has no leader"
          runbook: docs/operators/alerts.md#malachiraftgroupleaderless

      - alert: MalachiRaftReplicaFailed
        expr: malachi_raft_log_failed + malachi_raft_replicas_failed > 0
        labels: { severity: critical }
        annotations:
          summary: "Raft replicas on {{ $labels.instance }} are out of service"
          runbook: docs/operators/alerts.md#malachiraftreplicafailed

      - alert: MalachiVolumeUnusable
        expr: malachi_volume_unusable > 0
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.volume }} directory of {{ $labels.instance }} is unusable"
          runbook: docs/operators/alerts.md#malachivolumeunusable

      - alert: MalachiDiskFull
        expr: increase(malachi_storage_failures_total{reason="enospc"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          runbook: docs/operators/alerts.md#malachidiskfull

      - alert: MalachiDiskFailing
        expr: increase(malachi_storage_failures_total{reason=~"eio|erofs"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Storage operations fail on {{ $labels.instance }}"
          runbook: docs/operators/alerts.md#malachidiskfailing

      - alert: MalachiSegmentUnrepairable
        expr: increase(malachi_storage_scrub_segments_total{result="unrepairable"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found records that no replica has intact"
          runbook: docs/operators/alerts.md#malachisegmentunrepairable

      - alert: MalachiConsumerSkippedDamage
        expr: increase(malachi_damaged_skips_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A consumer on {{ $labels.instance }} skipped corrupt records"
          runbook: docs/operators/alerts.md#malachiconsumerskippeddamage

      - alert: MalachiConsumerLostRecords
        expr: |
          sum by (job, topic, group) (
            increase(malachi_retention_skips_total{origin="cursor"}[15m]) > 0
            # For a reader that the node did not know, the series appears at 1, which increase() does not see.
            or (malachi_retention_skips_total{origin="cursor"} > 0
              unless last_over_time(malachi_retention_skips_total{origin="cursor"}[1h] offset 15m))
          )
        labels: { severity: critical }
        annotations:
          summary: "Retention deleted records of {{ $labels.topic }} before a consumer read them"
          runbook: docs/operators/alerts.md#malachiconsumerlostrecords

  - name: malachi-redundancy
    rules:
      - alert: MalachiPeerUnreachable
        expr: malachi_peers_up - malachi_peers_relayed < malachi_nodes - 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no direct connection to some nodes"
          runbook: docs/operators/alerts.md#malachipeerunreachable

      - alert: MalachiUnderReplicated
        expr: sum by (job) (malachi_segments_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Segments have too few complete replicas"
          runbook: docs/operators/alerts.md#malachiunderreplicated

      - alert: MalachiProducerSnapshotBehind
        expr: sum by (job) (malachi_producer_snapshots_behind) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A segment cannot be read, so new Kafka producers and retention wait"
          runbook: docs/operators/alerts.md#malachiproducersnapshotbehind

      - alert: MalachiCompactionStalled
        expr: sum by (job) (malachi_compaction_stalled_ranges) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Compaction cannot complete, so compacted topics may grow"
          runbook: docs/operators/alerts.md#malachicompactionstalled

      - alert: MalachiTooFewFailureDomains
        expr: |
          max by (job, topic) (malachi_domain_violations) > 0
          or sum by (job) (malachi_vnode_domain_violations) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Replicas span too few failure domains"
          runbook: docs/operators/alerts.md#malachitoofewfailuredomains

      - alert: MalachiVotersNotSpread
        expr: sum by (job) (malachi_raft_groups_unspread) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Losing one zone would stop a Raft group"
          runbook: docs/operators/alerts.md#malachivotersnotspread

      - alert: MalachiReplicaCorrupt
        expr: |
          increase(malachi_storage_integrity_failures_total[15m]) > 0
          # Recovery finds damage before the first scrape.
          or (malachi_storage_integrity_failures_total > 0 and on (job, instance) malachi_uptime_seconds < 900)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found a corrupt replica"
          runbook: docs/operators/alerts.md#malachireplicacorrupt

      - alert: MalachiReplicasOutOfService
        expr: malachi_storage_failed_copies > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Failed replicas on {{ $labels.instance }} are not being rebuilt"
          runbook: docs/operators/alerts.md#malachireplicasoutofservice

      - alert: MalachiRaftGroupDegraded
        expr: malachi_raft_members_unreachable + malachi_raft_members_lagging + malachi_raft_learners > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Raft groups led by {{ $labels.instance }} have members that are behind"
          runbook: docs/operators/alerts.md#malachiraftgroupdegraded

  - name: malachi-capacity
    rules:
      - alert: MalachiDiskFilling
        expr: malachi_volume_free_bytes / malachi_volume_size_bytes < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.volume }} volume of {{ $labels.instance }} is over 85% full"
          runbook: docs/operators/alerts.md#malachidiskfilling

      - alert: MalachiConsumerAboutToLoseRecords
        expr: min by (job, topic, group) (malachi_group_retention_headroom_seconds) < 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} will lose records of {{ $labels.topic }} within an hour"
          runbook: docs/operators/alerts.md#malachiconsumerabouttoloserecords

      - alert: MalachiConsumerOffsetsAboutToExpire
        expr: min by (job, topic, group) (malachi_group_offsets_expiry_seconds) < 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} lags on {{ $labels.topic }}, and its offsets expire within a day"
          runbook: docs/operators/alerts.md#malachiconsumeroffsetsabouttoexpire

      - alert: MalachiConsumerOffsetsExpired
        expr: increase(malachi_group_expired_with_lag_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has deleted the expired offsets of a lagging Kafka group"
          runbook: docs/operators/alerts.md#malachiconsumeroffsetsexpired

      - alert: MalachiConsumerLostRecords
        expr: max by (job, topic, group) (malachi_group_lost_records) > 0
        labels: { severity: warning }
        annotations:
          summary: "Retention deleted records of {{ $labels.topic }} before {{ $labels.group }} committed them"
          runbook: docs/operators/alerts.md#malachiconsumerlostrecords

      - alert: MalachiConsumerBlocked
        expr: max by (job, topic, group) (malachi_group_blocked_seconds) > 300
        labels: { severity: warning }
        annotations:
          summary: "An open transaction keeps {{ $labels.group }} from reading {{ $labels.topic }}"
          runbook: docs/operators/alerts.md#malachiconsumerblocked

      - alert: MalachiSlowFlushes
        expr: histogram_quantile(0.99, rate(malachi_storage_flush_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Flushes on {{ $labels.instance }} take over 500 ms at p99"
          runbook: docs/operators/alerts.md#malachislowflushes

      - alert: MalachiCoreSaturated
        expr: rate(malachi_core_busy_seconds_total[5m]) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The core thread of {{ $labels.instance }} is saturated"
          runbook: docs/operators/alerts.md#malachicoresaturated

      - alert: MalachiProducersRefused
        expr: rate(malachi_produce_refused_total{reason="overloaded"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing producers as overloaded"
          runbook: docs/operators/alerts.md#malachiproducersrefused

      - alert: MalachiDescriptorsRunningOut
        expr: malachi_open_descriptors / malachi_open_descriptors_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near its limit on open files"
          runbook: docs/operators/alerts.md#malachidescriptorsrunningout

      - alert: MalachiClockWrong
        expr: abs(malachi_clock_skew_seconds) > 5 or malachi_retention_held > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong or unconfirmed"
          runbook: docs/operators/alerts.md#malachiclockwrong

      - alert: MalachiRetentionNotRunning
        expr: sum by (job) (increase(malachi_retention_sweep_duration_seconds_count[15m])) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "No node runs retention sweeps"
          runbook: docs/operators/alerts.md#malachiretentionnotrunning

      - alert: MalachiPolicyUndefined
        expr: increase(malachi_retention_unresolved_policy_sweeps_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.topic }} is bound to a policy that does not exist"
          runbook: docs/operators/alerts.md#malachipolicyundefined

      - alert: MalachiOrphansNotDeleted
        expr: malachi_store_orphaned_replicas > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Orphaned replicas take up space on {{ $labels.instance }}"
          runbook: docs/operators/alerts.md#malachiorphansnotdeleted

      - alert: MalachiScrubNotRunning
        expr: |
          increase(malachi_storage_scrub_segments_total{result="verified"}[30m]) == 0
          and on (job, instance) malachi_store_replicas > malachi_store_active_replicas
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not verify its sealed replicas"
          runbook: docs/operators/alerts.md#malachiscrubnotrunning

      - alert: MalachiLogLinesDropped
        expr: increase(malachi_log_lines_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped log or audit lines"
          runbook: docs/operators/alerts.md#malachiloglinesdropped

      - alert: MalachiCertificateExpiring
        expr: malachi_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the {{ $labels.listener }} certificate expires within 14 days"
          runbook: docs/operators/alerts.md#malachicertificateexpiring

      - alert: MalachiCertificateReloadFailing
        expr: malachi_tls_reload_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses its new {{ $labels.listener }} TLS files"
          runbook: docs/operators/alerts.md#malachicertificatereloadfailing

      - alert: MalachiAuditEventsDropped
        expr: increase(malachi_audit_events_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lost audit events"
          runbook: docs/operators/alerts.md#malachiauditeventsdropped

  - name: malachi-kafka
    rules:
      # Clients retry most of these without telling the application. A failover causes them for seconds only.
      - alert: MalachiKafkaRequestsFailing
        expr: |
          sum by (job, api, error) (rate(malachi_kafka_errors_total{
            error=~"CORRUPT_MESSAGE|KAFKA_STORAGE_ERROR|NOT_ENOUGH_REPLICAS|COORDINATOR_.*|GROUP_MAX_.*|INVALID_COMMIT_.*"
          }[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Kafka {{ $labels.api }} requests keep failing with {{ $labels.error }}"
          runbook: docs/operators/alerts.md#malachikafkarequestsfailing

      - alert: MalachiKafkaOffsetOutOfRange
        expr: increase(malachi_kafka_errors_total{api="Fetch",error="OFFSET_OUT_OF_RANGE"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A Kafka consumer on {{ $labels.instance }} lost its position"
          runbook: docs/operators/alerts.md#malachikafkaoffsetoutofrange

      - alert: MalachiTableFull
        expr: increase(malachi_table_refusals_total[10m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The table {{ $labels.table }} on {{ $labels.instance }} refuses new entries"
          runbook: docs/operators/alerts.md#malachitablefull

      - alert: MalachiKafkaMembersTimingOut
        expr: |
          sum by (job, instance) (
            increase(malachi_kafka_group_rebalances_total{cause=~"session_expired|rebalance_timeout"}[10m])
          ) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Kafka groups on {{ $labels.instance }} keep losing members"
          runbook: docs/operators/alerts.md#malachikafkamemberstimingout

      - alert: MalachiKafkaGroupRebalancing
        expr: malachi_kafka_groups_rebalancing > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Kafka groups on {{ $labels.instance }} have been rebalancing for 15 minutes"
          runbook: docs/operators/alerts.md#malachikafkagrouprebalancing

  - name: malachi-mirrors
    rules:
      - alert: MalachiMirrorBehind
        expr: max by (job) (min by (job, topic) (malachi_mirror_age_seconds)) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A mirror is more than five minutes behind its source"
          runbook: docs/operators/alerts.md#malachimirrorbehind

      - alert: MalachiMirrorStopped
        expr: max by (job, topic) (malachi_mirror_stopped) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The mirror {{ $labels.topic }} no longer follows its source"
          runbook: docs/operators/alerts.md#malachimirrorstopped

  - name: malachi-tiered-storage
    rules:
      - alert: MalachiBackupOld
        expr: |
          min by (job) (malachi_tier_backup_age_seconds - 2 * malachi_tier_backup_interval_seconds) > 0
          or min by (job) (malachi_tier_enabled - malachi_tier_backup_round) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no recent backup"
          runbook: docs/operators/alerts.md#malachibackupold

      - alert: MalachiBackupBehind
        expr: min by (job) (malachi_tier_backup_behind) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Backups lack the recent records of some topics"
          runbook: docs/operators/alerts.md#malachibackupbehind

      - alert: MalachiUploadBacklog
        expr: |
          sum by (job) (malachi_tier_backlog_bytes) > 1e9
          and sum by (job) (malachi_tier_backlog_bytes) >= sum by (job) (malachi_tier_backlog_bytes offset 10m)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The upload backlog does not shrink"
          runbook: docs/operators/alerts.md#malachiuploadbacklog

      - alert: MalachiObjectStoreFailing
        expr: malachi_tier_store_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Requests of {{ $labels.instance }} to the object store fail"
          runbook: docs/operators/alerts.md#malachiobjectstorefailing

      - alert: MalachiLocationFenced
        expr: max by (job) (malachi_tier_fenced) > 0
        labels: { severity: critical }
        annotations:
          summary: "The cluster no longer owns its location"
          runbook: docs/operators/alerts.md#malachilocationfenced

      - alert: MalachiObjectsDamaged
        expr: max by (job) (malachi_tier_missing_objects + increase(malachi_tier_damaged_total[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Objects in the location are missing or corrupt"
          runbook: docs/operators/alerts.md#malachiobjectsdamaged

      - alert: MalachiSweepFailing
        expr: min by (job) (malachi_tier_sweep_failing) > 0
        for: 120m
        labels: { severity: warning }
        annotations:
          summary: "Unused objects are not being deleted"
          runbook: docs/operators/alerts.md#malachisweepfailing
