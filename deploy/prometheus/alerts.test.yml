# Run with `promtool test rules`. Each case is healthy for at least ten minutes, one sample per minute, and
# then faulty. A check without exp_alerts expects that the alert does not fire.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: up{job="malachi",instance="a"}
        values: 1x9 0x60
    alert_rule_test:
      - { eval_time: 11m, alertname: MalachiNodeDown }
      - eval_time: 13m
        alertname: MalachiNodeDown
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a }
            exp_annotations:
              summary: Prometheus cannot scrape a
              runbook: docs/operators/alerts.md#malachinodedown

  - interval: 1m
    input_series:
      - series: malachi_core_sample_age_seconds{job="malachi",instance="a"}
        values: 15x9 60+60x60
    alert_rule_test:
      - { eval_time: 10m, alertname: MalachiCoreUnresponsive }
      - eval_time: 12m
        alertname: MalachiCoreUnresponsive
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a }
            exp_annotations:
              summary: The core thread of a does not answer
              runbook: docs/operators/alerts.md#malachicoreunresponsive

  - interval: 1m
    input_series:
      - series: malachi_stopped_ranges{job="malachi",instance="a"}
        values: 0x70
      - series: malachi_segments_unavailable{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 10m, alertname: MalachiWritesStopped }
      - eval_time: 12m
        alertname: MalachiWritesStopped
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a }
            exp_annotations:
              summary: Ranges on a reject writes
              runbook: docs/operators/alerts.md#malachiwritesstopped

  - interval: 1m
    input_series:
      - series: malachi_replication_commits_total{job="malachi",instance="a",result="no_quorum"}
        values: 3x9 4x60
      - series: malachi_replication_commits_total{job="malachi",instance="a",result="ok"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiNoWriteQuorum }
      - eval_time: 11m
        alertname: MalachiNoWriteQuorum
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a, result: no_quorum }
            exp_annotations:
              summary: Appends on a timed out without a quorum
              runbook: docs/operators/alerts.md#malachinowritequorum
      - { eval_time: 30m, alertname: MalachiNoWriteQuorum }

  - interval: 1m
    input_series:
      - series: malachi_raft_groups_leaderless{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 10m, alertname: MalachiRaftGroupLeaderless }
      - eval_time: 12m
        alertname: MalachiRaftGroupLeaderless
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a }
            exp_annotations:
              summary: A Raft group on a has no leader
              runbook: docs/operators/alerts.md#malachiraftgroupleaderless

  - interval: 1m
    input_series:
      - series: malachi_raft_log_failed{job="malachi",instance="a"}
        values: 0x9 1x60
      - series: malachi_raft_replicas_failed{job="malachi",instance="a"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiRaftReplicaFailed }
      - eval_time: 11m
        alertname: MalachiRaftReplicaFailed
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a }
            exp_annotations:
              summary: Raft replicas on a are out of service
              runbook: docs/operators/alerts.md#malachiraftreplicafailed

  - interval: 1m
    input_series:
      - series: malachi_volume_unusable{job="malachi",instance="a",volume="log",cause="hung"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiVolumeUnusable }
      - eval_time: 11m
        alertname: MalachiVolumeUnusable
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a, volume: log, cause: hung }
            exp_annotations:
              summary: The log directory of a is unusable
              runbook: docs/operators/alerts.md#malachivolumeunusable

  - interval: 1m
    input_series:
      - series: malachi_storage_failures_total{job="malachi",instance="a",reason="enospc"}
        values: 3x9 4x60
      - series: malachi_storage_failures_total{job="malachi",instance="a",reason="eio"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiDiskFull }
      - eval_time: 11m
        alertname: MalachiDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a, reason: enospc }
            exp_annotations:
              summary: The disk of a is full
              runbook: docs/operators/alerts.md#malachidiskfull
      - { eval_time: 30m, alertname: MalachiDiskFull }

  - interval: 1m
    input_series:
      - series: malachi_storage_failures_total{job="malachi",instance="a",reason="eio"}
        values: 3x9 4x60
      - series: malachi_storage_failures_total{job="malachi",instance="a",reason="enospc"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiDiskFailing }
      - eval_time: 11m
        alertname: MalachiDiskFailing
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a, reason: eio }
            exp_annotations:
              summary: Storage operations fail on a
              runbook: docs/operators/alerts.md#malachidiskfailing
      - { eval_time: 30m, alertname: MalachiDiskFailing }

  - interval: 1m
    input_series:
      - series: malachi_storage_scrub_segments_total{job="malachi",instance="a",result="unrepairable"}
        values: 3x9 4x60
      - series: malachi_storage_scrub_segments_total{job="malachi",instance="a",result="repaired"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiSegmentUnrepairable }
      - eval_time: 11m
        alertname: MalachiSegmentUnrepairable
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a, result: unrepairable }
            exp_annotations:
              summary: a found records that no replica has intact
              runbook: docs/operators/alerts.md#malachisegmentunrepairable
      - { eval_time: 30m, alertname: MalachiSegmentUnrepairable }

  - interval: 1m
    input_series:
      - series: malachi_damaged_skips_total{job="malachi",instance="a"}
        values: 3x9 4x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiConsumerSkippedDamage }
      - eval_time: 11m
        alertname: MalachiConsumerSkippedDamage
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, instance: a }
            exp_annotations:
              summary: A consumer on a skipped corrupt records
              runbook: docs/operators/alerts.md#malachiconsumerskippeddamage
      - { eval_time: 30m, alertname: MalachiConsumerSkippedDamage }

  - interval: 1m
    input_series:
      - series: malachi_retention_skips_total{job="malachi",instance="a",origin="cursor",topic="t",group="g"}
        values: _x10 1x60
      - series: malachi_retention_skips_total{job="malachi",instance="a",origin="cursor",topic="t",group="ok"}
        values: _x5 0x65
      - series: malachi_retention_skips_total{job="malachi",instance="a",origin="start",topic="t",group="g"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiConsumerLostRecords }
      - eval_time: 11m
        alertname: MalachiConsumerLostRecords
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi, topic: t, group: g }
            exp_annotations:
              summary: Retention deleted records of t before a consumer read them
              runbook: docs/operators/alerts.md#malachiconsumerlostrecords
      - { eval_time: 30m, alertname: MalachiConsumerLostRecords }

  - interval: 1m
    input_series:
      - series: malachi_peers_up{job="malachi",instance="a"}
        values: 2x70
      - series: malachi_peers_relayed{job="malachi",instance="a"}
        values: 0x9 1x60
      - series: malachi_nodes{job="malachi",instance="a"}
        values: 3x70
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiPeerUnreachable }
      - eval_time: 16m
        alertname: MalachiPeerUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: a has no direct connection to some nodes
              runbook: docs/operators/alerts.md#malachipeerunreachable

  - interval: 1m
    input_series:
      - series: malachi_segments_under_replicated{job="malachi",instance="a"}
        values: 0x9 2x4 0x50
      - series: malachi_segments_under_replicated{job="malachi",instance="b"}
        values: 0x14 2x50
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiUnderReplicated }
      - eval_time: 21m
        alertname: MalachiUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: Segments have too few complete replicas
              runbook: docs/operators/alerts.md#malachiunderreplicated

  - interval: 1m
    input_series:
      - series: malachi_producer_snapshots_behind{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 24m, alertname: MalachiProducerSnapshotBehind }
      - eval_time: 26m
        alertname: MalachiProducerSnapshotBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: A segment cannot be read, so new Kafka producers and retention wait
              runbook: docs/operators/alerts.md#malachiproducersnapshotbehind

  - interval: 1m
    input_series:
      - series: malachi_compaction_stalled_ranges{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 24m, alertname: MalachiCompactionStalled }
      - eval_time: 26m
        alertname: MalachiCompactionStalled
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: Compaction cannot complete, so compacted topics may grow
              runbook: docs/operators/alerts.md#malachicompactionstalled

  - interval: 1m
    input_series:
      - series: malachi_domain_violations{job="malachi",instance="a",topic="t"}
        values: 0x9 1x60
      - series: malachi_domain_violations{job="malachi",instance="b",topic="t"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiTooFewFailureDomains }
      - eval_time: 21m
        alertname: MalachiTooFewFailureDomains
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, topic: t }
            exp_annotations:
              summary: Replicas span too few failure domains
              runbook: docs/operators/alerts.md#malachitoofewfailuredomains

  - interval: 1m
    input_series:
      - series: malachi_raft_groups_unspread{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiVotersNotSpread }
      - eval_time: 21m
        alertname: MalachiVotersNotSpread
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: Losing one zone would stop a Raft group
              runbook: docs/operators/alerts.md#malachivotersnotspread

  - interval: 1m
    input_series:
      - series: malachi_storage_integrity_failures_total{job="malachi",instance="a",reason="bad_crc"}
        values: _x10 1x60
      - series: malachi_uptime_seconds{job="malachi",instance="a"}
        values: _x10 10+60x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiReplicaCorrupt }
      - eval_time: 11m
        alertname: MalachiReplicaCorrupt
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, reason: bad_crc }
            exp_annotations:
              summary: a found a corrupt replica
              runbook: docs/operators/alerts.md#malachireplicacorrupt
      - { eval_time: 30m, alertname: MalachiReplicaCorrupt }

  - interval: 1m
    input_series:
      - series: malachi_storage_failed_copies{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 24m, alertname: MalachiReplicasOutOfService }
      - eval_time: 26m
        alertname: MalachiReplicasOutOfService
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Failed replicas on a are not being rebuilt
              runbook: docs/operators/alerts.md#malachireplicasoutofservice

  - interval: 1m
    input_series:
      - series: malachi_raft_members_unreachable{job="malachi",instance="a"}
        values: 0x70
      - series: malachi_raft_members_lagging{job="malachi",instance="a"}
        values: 0x9 1x60
      - series: malachi_raft_learners{job="malachi",instance="a"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiRaftGroupDegraded }
      - eval_time: 16m
        alertname: MalachiRaftGroupDegraded
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Raft groups led by a have members that are behind
              runbook: docs/operators/alerts.md#malachiraftgroupdegraded

  - interval: 1m
    input_series:
      - series: malachi_volume_free_bytes{job="malachi",instance="a",volume="log"}
        values: 16x9 14x60
      - series: malachi_volume_size_bytes{job="malachi",instance="a",volume="log"}
        values: 100x70
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiDiskFilling }
      - eval_time: 16m
        alertname: MalachiDiskFilling
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, volume: log }
            exp_annotations:
              summary: The log volume of a is over 85% full
              runbook: docs/operators/alerts.md#malachidiskfilling

  - interval: 1m
    input_series:
      - series: malachi_group_retention_headroom_seconds{job="malachi",instance="a",topic="t",group="g"}
        values: 4000x9 3000x60
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiConsumerAboutToLoseRecords }
      - eval_time: 16m
        alertname: MalachiConsumerAboutToLoseRecords
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, topic: t, group: g }
            exp_annotations:
              summary: g will lose records of t within an hour
              runbook: docs/operators/alerts.md#malachiconsumerabouttoloserecords

  - interval: 1m
    input_series:
      - series: malachi_group_offsets_expiry_seconds{job="malachi",instance="a",topic="t",group="g"}
        values: 90000x9 80000x60
      - series: malachi_group_expired_with_lag_total{job="malachi",instance="a"}
        values: 0x19 1x60
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiConsumerOffsetsAboutToExpire }
      - eval_time: 16m
        alertname: MalachiConsumerOffsetsAboutToExpire
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, topic: t, group: g }
            exp_annotations:
              summary: g lags on t, and its offsets expire within a day
              runbook: docs/operators/alerts.md#malachiconsumeroffsetsabouttoexpire
      - { eval_time: 16m, alertname: MalachiConsumerOffsetsExpired }
      - eval_time: 22m
        alertname: MalachiConsumerOffsetsExpired
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: a has deleted the expired offsets of a lagging Kafka group
              runbook: docs/operators/alerts.md#malachiconsumeroffsetsexpired

  - interval: 1m
    input_series:
      - series: malachi_group_blocked_seconds{job="malachi",instance="a",topic="t",group="g"}
        values: 30+60x20
    alert_rule_test:
      - { eval_time: 4m, alertname: MalachiConsumerBlocked }
      - eval_time: 6m
        alertname: MalachiConsumerBlocked
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, topic: t, group: g }
            exp_annotations:
              summary: An open transaction keeps g from reading t
              runbook: docs/operators/alerts.md#malachiconsumerblocked

  - interval: 1m
    input_series:
      - series: malachi_group_lost_records{job="malachi",instance="a",topic="t",group="g"}
        values: _x9 990x60
    alert_rule_test:
      - { eval_time: 5m, alertname: MalachiConsumerLostRecords }
      - eval_time: 11m
        alertname: MalachiConsumerLostRecords
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, topic: t, group: g }
            exp_annotations:
              summary: Retention deleted records of t before g committed them
              runbook: docs/operators/alerts.md#malachiconsumerlostrecords-1

  - interval: 1m
    input_series:
      - series: malachi_storage_flush_duration_seconds_bucket{job="malachi",instance="a",le="0.001024"}
        values: 0+100x9 900x60
      - series: malachi_storage_flush_duration_seconds_bucket{job="malachi",instance="a",le="1.048576"}
        values: 0+100x70
      - series: malachi_storage_flush_duration_seconds_bucket{job="malachi",instance="a",le="+Inf"}
        values: 0+100x70
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiSlowFlushes }
      - eval_time: 21m
        alertname: MalachiSlowFlushes
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Flushes on a take over 500 ms at p99
              runbook: docs/operators/alerts.md#malachislowflushes

  - interval: 1m
    input_series:
      - series: malachi_core_busy_seconds_total{job="malachi",instance="a"}
        values: 0+30x9 330+60x60
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiCoreSaturated }
      - eval_time: 26m
        alertname: MalachiCoreSaturated
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: The core thread of a is saturated
              runbook: docs/operators/alerts.md#malachicoresaturated

  - interval: 1m
    input_series:
      - series: malachi_produce_refused_total{job="malachi",instance="a",reason="overloaded"}
        values: 0x9 1+1x60
      - series: malachi_produce_refused_total{job="malachi",instance="a",reason="rate_limited"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiProducersRefused }
      - eval_time: 21m
        alertname: MalachiProducersRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, reason: overloaded }
            exp_annotations:
              summary: a keeps refusing producers as overloaded
              runbook: docs/operators/alerts.md#malachiproducersrefused

  - interval: 1m
    input_series:
      - series: malachi_open_descriptors{job="malachi",instance="a"}
        values: 80x9 95x60
      - series: malachi_open_descriptors_max{job="malachi",instance="a"}
        values: 100x70
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiDescriptorsRunningOut }
      - eval_time: 16m
        alertname: MalachiDescriptorsRunningOut
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: a is near its limit on open files
              runbook: docs/operators/alerts.md#malachidescriptorsrunningout

  - interval: 1m
    input_series:
      - series: malachi_clock_skew_seconds{job="malachi",instance="a"}
        values: 1x9 -8x60
      - series: malachi_retention_held{job="malachi",instance="a"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiClockWrong }
      - eval_time: 16m
        alertname: MalachiClockWrong
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: The clock of a is wrong or unconfirmed
              runbook: docs/operators/alerts.md#malachiclockwrong

  - interval: 1m
    input_series:
      - series: malachi_retention_sweep_duration_seconds_count{job="malachi",instance="a"}
        values: 0+1x20 20x60
      - series: malachi_retention_sweep_duration_seconds_count{job="malachi",instance="b"}
        values: 0x80
    alert_rule_test:
      - { eval_time: 45m, alertname: MalachiRetentionNotRunning }
      - eval_time: 52m
        alertname: MalachiRetentionNotRunning
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: No node runs retention sweeps
              runbook: docs/operators/alerts.md#malachiretentionnotrunning

  - interval: 1m
    input_series:
      - series: malachi_retention_unresolved_policy_sweeps_total{job="malachi",instance="a",topic="t"}
        values: 3x9 4x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiPolicyUndefined }
      - eval_time: 11m
        alertname: MalachiPolicyUndefined
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, topic: t }
            exp_annotations:
              summary: t is bound to a policy that does not exist
              runbook: docs/operators/alerts.md#malachipolicyundefined
      - { eval_time: 30m, alertname: MalachiPolicyUndefined }

  - interval: 1m
    input_series:
      - series: malachi_store_orphaned_replicas{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 39m, alertname: MalachiOrphansNotDeleted }
      - eval_time: 41m
        alertname: MalachiOrphansNotDeleted
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Orphaned replicas take up space on a
              runbook: docs/operators/alerts.md#malachiorphansnotdeleted

  - interval: 1m
    input_series:
      - series: malachi_storage_scrub_segments_total{job="malachi",instance="a",result="verified"}
        values: 0x70
      - series: malachi_store_replicas{job="malachi",instance="a"}
        values: 1x9 2x60
      - series: malachi_store_active_replicas{job="malachi",instance="a"}
        values: 1x70
    alert_rule_test:
      - { eval_time: 39m, alertname: MalachiScrubNotRunning }
      - eval_time: 41m
        alertname: MalachiScrubNotRunning
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, result: verified }
            exp_annotations:
              summary: a does not verify its sealed replicas
              runbook: docs/operators/alerts.md#malachiscrubnotrunning

  - interval: 1m
    input_series:
      - series: malachi_log_lines_dropped_total{job="malachi",instance="a"}
        values: 3x9 4x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiLogLinesDropped }
      - eval_time: 11m
        alertname: MalachiLogLinesDropped
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: a dropped log or audit lines
              runbook: docs/operators/alerts.md#malachiloglinesdropped
      - { eval_time: 30m, alertname: MalachiLogLinesDropped }

  - interval: 1m
    input_series:
      - series: malachi_tls_certificate_expiry_timestamp_seconds{job="malachi",instance="a",listener="peer"}
        values: 1210200x20 9999999x20
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiCertificateExpiring }
      - eval_time: 11m
        alertname: MalachiCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, listener: peer }
            exp_annotations:
              summary: "a: the peer certificate expires within 14 days"
              runbook: docs/operators/alerts.md#malachicertificateexpiring
      - { eval_time: 30m, alertname: MalachiCertificateExpiring }

  - interval: 1m
    input_series:
      - series: malachi_tls_reload_failing{job="malachi",instance="a",listener="peer"}
        values: 0x4 1x15 0x20
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiCertificateReloadFailing }
      - eval_time: 11m
        alertname: MalachiCertificateReloadFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, listener: peer }
            exp_annotations:
              summary: "a refuses its new peer TLS files"
              runbook: docs/operators/alerts.md#malachicertificatereloadfailing
      - { eval_time: 30m, alertname: MalachiCertificateReloadFailing }

  - interval: 1m
    input_series:
      - series: malachi_audit_events_dropped_total{job="malachi",instance="a"}
        values: 3x9 4x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiAuditEventsDropped }
      - eval_time: 11m
        alertname: MalachiAuditEventsDropped
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: "a lost audit events"
              runbook: docs/operators/alerts.md#malachiauditeventsdropped
      - { eval_time: 30m, alertname: MalachiAuditEventsDropped }

  - interval: 1m
    input_series:
      - series: malachi_kafka_errors_total{job="malachi",api="Fetch",error="KAFKA_STORAGE_ERROR"}
        values: 0x2 9x6 10+5x30
      - series: malachi_kafka_errors_total{job="malachi",api="JoinGroup",error="MEMBER_ID_REQUIRED"}
        values: 0+5x40
    alert_rule_test:
      - { eval_time: 18m, alertname: MalachiKafkaRequestsFailing }
      - eval_time: 22m
        alertname: MalachiKafkaRequestsFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, api: Fetch, error: KAFKA_STORAGE_ERROR }
            exp_annotations:
              summary: Kafka Fetch requests keep failing with KAFKA_STORAGE_ERROR
              runbook: docs/operators/alerts.md#malachikafkarequestsfailing

  - interval: 1m
    input_series:
      - series: malachi_table_refusals_total{job="malachi",instance="a",table="ranges"}
        values: 0x9 1+1x20
    alert_rule_test:
      - { eval_time: 13m, alertname: MalachiTableFull }
      - eval_time: 17m
        alertname: MalachiTableFull
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, table: ranges }
            exp_annotations:
              summary: The table ranges on a refuses new entries
              runbook: docs/operators/alerts.md#malachitablefull

  - interval: 1m
    input_series:
      - series: malachi_kafka_group_rebalances_total{job="malachi",instance="a",cause="session_expired"}
        values: 0x9 1+1x60
      - series: malachi_kafka_group_rebalances_total{job="malachi",instance="b",cause="member_joined"}
        values: 0+1x70
    alert_rule_test:
      - { eval_time: 38m, alertname: MalachiKafkaMembersTimingOut }
      - eval_time: 42m
        alertname: MalachiKafkaMembersTimingOut
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Kafka groups on a keep losing members
              runbook: docs/operators/alerts.md#malachikafkamemberstimingout

  - interval: 1m
    input_series:
      - series: malachi_kafka_groups_rebalancing{job="malachi",instance="a"}
        values: 1x6 0x2 1x60
    alert_rule_test:
      - { eval_time: 23m, alertname: MalachiKafkaGroupRebalancing }
      - eval_time: 26m
        alertname: MalachiKafkaGroupRebalancing
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Kafka groups on a have been rebalancing for 15 minutes
              runbook: docs/operators/alerts.md#malachikafkagrouprebalancing

  - interval: 1m
    input_series:
      - series: malachi_kafka_errors_total{job="malachi",instance="a",api="Fetch",error="OFFSET_OUT_OF_RANGE"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiKafkaOffsetOutOfRange }
      - eval_time: 11m
        alertname: MalachiKafkaOffsetOutOfRange
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a, api: Fetch, error: OFFSET_OUT_OF_RANGE }
            exp_annotations:
              summary: A Kafka consumer on a lost its position
              runbook: docs/operators/alerts.md#malachikafkaoffsetoutofrange

  - interval: 1m
    input_series:
      - series: malachi_mirror_age_seconds{job="malachi",instance="a",topic="t"}
        values: 30x9 330+60x60
    alert_rule_test:
      - { eval_time: 14m, alertname: MalachiMirrorBehind }
      - eval_time: 16m
        alertname: MalachiMirrorBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: A mirror is more than five minutes behind its source
              runbook: docs/operators/alerts.md#malachimirrorbehind

  - interval: 1m
    input_series:
      - series: malachi_mirror_stopped{job="malachi",instance="a",topic="t"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 10m, alertname: MalachiMirrorStopped }
      - eval_time: 12m
        alertname: MalachiMirrorStopped
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, topic: t }
            exp_annotations:
              summary: The mirror t no longer follows its source
              runbook: docs/operators/alerts.md#malachimirrorstopped

  - interval: 1m
    input_series:
      - series: malachi_tier_backup_age_seconds{job="malachi",instance="a"}
        values: 290x9 660+60x60
      - series: malachi_tier_backup_interval_seconds{job="malachi",instance="a"}
        values: 300x70
      - series: malachi_tier_enabled{job="malachi",instance="a"}
        values: 1x70
      - series: malachi_tier_backup_round{job="malachi",instance="a"}
        values: 1x70
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiBackupOld }
      - eval_time: 21m
        alertname: MalachiBackupOld
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi }
            exp_annotations:
              summary: The cluster has no recent backup
              runbook: docs/operators/alerts.md#malachibackupold

  - interval: 1m
    input_series:
      - series: malachi_tier_enabled{job="malachi",instance="a"}
        values: 0x9 1x60
      - series: malachi_tier_backup_round{job="malachi",instance="a"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiBackupOld }
      - eval_time: 21m
        alertname: MalachiBackupOld
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi }
            exp_annotations:
              summary: The cluster has no recent backup
              runbook: docs/operators/alerts.md#malachibackupold

  - interval: 1m
    input_series:
      - series: malachi_tier_backup_behind{job="malachi",instance="a"}
        values: 0x9 2x60
    alert_rule_test:
      - { eval_time: 39m, alertname: MalachiBackupBehind }
      - eval_time: 41m
        alertname: MalachiBackupBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: Backups lack the recent records of some topics
              runbook: docs/operators/alerts.md#malachibackupbehind

  - interval: 1m
    input_series:
      - series: malachi_tier_backlog_bytes{job="malachi",instance="a"}
        values: 0x9 2000000000+1000x60
    alert_rule_test:
      - { eval_time: 39m, alertname: MalachiUploadBacklog }
      - eval_time: 41m
        alertname: MalachiUploadBacklog
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: The upload backlog does not shrink
              runbook: docs/operators/alerts.md#malachiuploadbacklog

  - interval: 1m
    input_series:
      - series: malachi_tier_store_failing{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 19m, alertname: MalachiObjectStoreFailing }
      - eval_time: 21m
        alertname: MalachiObjectStoreFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi, instance: a }
            exp_annotations:
              summary: Requests of a to the object store fail
              runbook: docs/operators/alerts.md#malachiobjectstorefailing

  - interval: 1m
    input_series:
      - series: malachi_tier_fenced{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiLocationFenced }
      - eval_time: 11m
        alertname: MalachiLocationFenced
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi }
            exp_annotations:
              summary: The cluster no longer owns its location
              runbook: docs/operators/alerts.md#malachilocationfenced

  - interval: 1m
    input_series:
      - series: malachi_tier_missing_objects{job="malachi",instance="a"}
        values: 0x9 1x60
      - series: malachi_tier_damaged_total{job="malachi",instance="a"}
        values: 0x70
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiObjectsDamaged }
      - eval_time: 11m
        alertname: MalachiObjectsDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi }
            exp_annotations:
              summary: Objects in the location are missing or corrupt
              runbook: docs/operators/alerts.md#malachiobjectsdamaged

  - interval: 1m
    input_series:
      - series: malachi_tier_missing_objects{job="malachi",instance="a"}
        values: 0x70
      - series: malachi_tier_damaged_total{job="malachi",instance="a"}
        values: 0x9 1x60
    alert_rule_test:
      - { eval_time: 9m, alertname: MalachiObjectsDamaged }
      - eval_time: 11m
        alertname: MalachiObjectsDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: malachi }
            exp_annotations:
              summary: Objects in the location are missing or corrupt
              runbook: docs/operators/alerts.md#malachiobjectsdamaged

  - interval: 1m
    input_series:
      - series: malachi_tier_sweep_failing{job="malachi",instance="a"}
        values: 0x9 1x130
    alert_rule_test:
      - { eval_time: 129m, alertname: MalachiSweepFailing }
      - eval_time: 131m
        alertname: MalachiSweepFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: malachi }
            exp_annotations:
              summary: Unused objects are not being deleted
              runbook: docs/operators/alerts.md#malachisweepfailing
