# Alert rules for Malachi. The comments that start with `#:` are their runbook, from which this command writes
# docs/operators/alerts.md: UPDATE_DOCS=1 cargo test -p malachi-tidy alerts
#
#: This is the runbook for the rules in [`alerts.yml`](../../deploy/prometheus/alerts.yml). Add that file to
#: `rule_files` in Prometheus, and [scrape every node](monitoring.md#scrape-metrics) in one job per cluster.
#: `MalachiNodeDown` expects the job name `malachi`. The thresholds assume the default settings.
#:
#: A critical alert should page. After editing a rule, run
#: `promtool test rules deploy/prometheus/alerts.test.yml`.
groups:
  #: ## Outages and data loss
  - name: malachi-outages
    rules:
      - alert: MalachiNodeDown
        expr: up{job="malachi"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook: docs/operators/alerts.md#malachinodedown
        #: The process is down or unreachable, or it refuses the scrape token; Prometheus's target page says which. Run
        #: `malachi cluster status` on another node, and restart this one. See [node down].

      - alert: MalachiCoreUnresponsive
        expr: malachi_core_sample_age_seconds > 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The core thread of {{ $labels.instance }} does not answer"
          runbook: docs/operators/alerts.md#malachicoreunresponsive
        #: The node serves no requests, and its other metrics are stale. Check the host for CPU starvation and
        #: swapping. If there is none, keep the log, restart the node and report a bug.

      - alert: MalachiWritesStopped
        expr: malachi_stopped_ranges + malachi_segments_unavailable > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Ranges on {{ $labels.instance }} reject writes"
          runbook: docs/operators/alerts.md#malachiwritesstopped
        #: A segment cannot be sealed, so its range cannot continue. Take the range from the log, and run
        #: `malachi explain range` to see which node or disk it needs. See [failing writes].

      - alert: MalachiNoWriteQuorum
        expr: increase(malachi_replication_commits_total{result="no_quorum"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Appends on {{ $labels.instance }} timed out without a quorum"
          runbook: docs/operators/alerts.md#malachinowritequorum
        #: Too few replicas fsynced in time, and producers do not know whether those records are stored. Look for dead
        #: or sick nodes in `malachi cluster status`. See [failing writes].

      - alert: MalachiRaftGroupLeaderless
        expr: malachi_raft_groups_leaderless > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A Raft group on {{ $labels.instance }} has no leader"
          runbook: docs/operators/alerts.md#malachiraftgroupleaderless
        #: Commits, topic changes and segment rolls fail for that group's topics. `malachi cluster ring` names its
        #: members: bring back a majority of them. See [Raft].

      - alert: MalachiRaftReplicaFailed
        expr: malachi_raft_log_failed + malachi_raft_replicas_failed > 0
        labels: { severity: critical }
        annotations:
          summary: "Raft replicas on {{ $labels.instance }} are out of service"
          runbook: docs/operators/alerts.md#malachiraftreplicafailed
        #: The Raft log could not be written, or is corrupt. Run `malachi explain node`, fix the Raft volume and
        #: restart the node. See [Raft].

      - alert: MalachiVolumeUnusable
        expr: malachi_volume_unusable > 0
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.volume }} directory of {{ $labels.instance }} is unusable"
          runbook: docs/operators/alerts.md#malachivolumeunusable
        #: The node has withdrawn from service. If `cause` is `hung`, it returns once writes complete. Otherwise stop
        #: it and repair the volume. See [unusable directories].

      - alert: MalachiDiskFull
        expr: increase(malachi_storage_failures_total{reason="enospc"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          runbook: docs/operators/alerts.md#malachidiskfull
        #: The node accepts no more records. Grow the volume, purge a topic or shorten retention. Never delete segment
        #: files by hand. See [full disks].

      - alert: MalachiDiskFailing
        expr: increase(malachi_storage_failures_total{reason=~"eio|erofs"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Storage operations fail on {{ $labels.instance }}"
          runbook: docs/operators/alerts.md#malachidiskfailing
        #: The device returns I/O errors or has become read-only. Check the kernel log, and remove the node before you
        #: replace its disk. See [failing disks].

      - alert: MalachiSegmentUnrepairable
        expr: increase(malachi_storage_scrub_segments_total{result="unrepairable"}[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found records that no replica has intact"
          runbook: docs/operators/alerts.md#malachisegmentunrepairable
        #: Records are lost, and Kafka consumers stop there. The log names the topic. Put a replica back, or accept the
        #: loss. See [lost records].

      - alert: MalachiConsumerSkippedDamage
        expr: increase(malachi_damaged_skips_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A consumer on {{ $labels.instance }} skipped corrupt records"
          runbook: docs/operators/alerts.md#malachiconsumerskippeddamage
        #: A native consumer has passed lost records, or a Kafka consumer has after you accepted their loss. The log
        #: names the topic, and the group or the user. Tell the application's owners. See [lost records].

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
        #: The consumer has continued at the oldest record that is left. `group` is empty for a reader without a group
        #: or beyond the label cap. Extend retention or add consumers. See [stalled groups].

  #: ## Reduced redundancy
  - name: malachi-redundancy
    rules:
      - alert: MalachiPeerUnreachable
        expr: malachi_peers_up - malachi_peers_relayed < malachi_nodes - 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no direct connection to some nodes"
          runbook: docs/operators/alerts.md#malachipeerunreachable
        #: If `malachi cluster status` shows a dead node, see [node down]. Otherwise traffic is being relayed around a
        #: broken link: see [partitions].

      - alert: MalachiUnderReplicated
        expr: sum by (job) (malachi_segments_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Segments have too few complete replicas"
          runbook: docs/operators/alerts.md#malachiunderreplicated
        #: Repair is slow or has no spare node. Do not restart other nodes meanwhile. `malachi segment ls` shows the
        #: replicas, and the log says why a repair fails. See [under-replication].

      - alert: MalachiProducerSnapshotBehind
        expr: sum by (job) (malachi_producer_snapshots_behind) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A segment cannot be read, so new Kafka producers and retention wait"
          runbook: docs/operators/alerts.md#malachiproducersnapshotbehind
        #: No replica serves a sealed segment that the partition's producer snapshot has yet to cover. The partition
        #: refuses most idempotent Kafka producers, and that segment does not expire. Find it with
        #: `malachi segment ls`, and start one of its nodes, or remove those that will not return.

      - alert: MalachiCompactionStalled
        expr: sum by (job) (malachi_compaction_stalled_ranges) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Compaction cannot complete, so compacted topics may grow"
          runbook: docs/operators/alerts.md#malachicompactionstalled
        #: The log event `compaction_stalled` names the range, and `malachi explain range` gives the cause and the next
        #: step: a damaged batch, an unreachable replica, a full or failing disk, or too few nodes. Compaction retries
        #: by itself, and keeps new tombstones until a pass completes. If `malachi_compaction_backlog_bytes` grows
        #: without this alert, raise `MALACHI_COMPACTION_BYTES_PER_SECOND`.
        #:
        #: If no replica of a damaged batch can be restored, run `malachi topic accept-loss` as `explain` shows. The
        #: batch's keys then keep their earlier values, if any.

      - alert: MalachiTooFewFailureDomains
        expr: |
          max by (job, topic) (malachi_domain_violations) > 0
          or sum by (job) (malachi_vnode_domain_violations) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Replicas span too few failure domains"
          runbook: docs/operators/alerts.md#malachitoofewfailuredomains
        #: Losing one rack could take the named topic offline, or a vnode if no topic is named. Add or bring back a
        #: node in another rack. See [racks].

      - alert: MalachiVotersNotSpread
        expr: sum by (job) (malachi_raft_groups_unspread) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Losing one zone would stop a Raft group"
          runbook: docs/operators/alerts.md#malachivotersnotspread
        #: One zone holds half or more of a Raft group's voters, and the cluster has found no healthy node elsewhere to
        #: take a vote. `malachi doctor` names the zone and the groups. Bring back or add nodes in the other zones, and
        #: check that `vnode.replication.factor` and `vnode.require` fit them. See [racks].

      - alert: MalachiReplicaCorrupt
        expr: |
          increase(malachi_storage_integrity_failures_total[15m]) > 0
          # Recovery finds damage before the first scrape.
          or (malachi_storage_integrity_failures_total > 0 and on (job, instance) malachi_uptime_seconds < 900)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found a corrupt replica"
          runbook: docs/operators/alerts.md#malachireplicacorrupt
        #: A cluster rebuilds the replica by itself. Confirm that with `malachi segment verify`, and check the disk.
        #: See [corruption].

      - alert: MalachiReplicasOutOfService
        expr: malachi_storage_failed_copies > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Failed replicas on {{ $labels.instance }} are not being rebuilt"
          runbook: docs/operators/alerts.md#malachireplicasoutofservice
        #: `malachi explain node` counts them, and the log says why their repair fails. A standalone broker keeps them
        #: until retention deletes them. See [corruption].

      - alert: MalachiRaftGroupDegraded
        expr: malachi_raft_members_unreachable + malachi_raft_members_lagging + malachi_raft_learners > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Raft groups led by {{ $labels.instance }} have members that are behind"
          runbook: docs/operators/alerts.md#malachiraftgroupdegraded
        #: One more failure may cost a group its quorum. `malachi cluster status` names the members. See [Raft].

  #: ## Capacity and background work
  - name: malachi-capacity
    rules:
      - alert: MalachiDiskFilling
        expr: malachi_volume_free_bytes / malachi_volume_size_bytes < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.volume }} volume of {{ $labels.instance }} is over 85% full"
          runbook: docs/operators/alerts.md#malachidiskfilling
        #: Find the largest topics with `malachi_topic_bytes`. By default nothing expires, so set a limit or grow the
        #: volume. See [retention].

      - alert: MalachiConsumerAboutToLoseRecords
        expr: min by (job, topic, group) (malachi_group_retention_headroom_seconds) < 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} will lose records of {{ $labels.topic }} within an hour"
          runbook: docs/operators/alerts.md#malachiconsumerabouttoloserecords
        #: `malachi group describe TOPIC GROUP` shows the `headroom_cause`. For `retention`, extend the topic's
        #: retention first, to gain time. Then run `malachi explain group`. See [stalled groups]. For `offsets_expiry`,
        #: see the next alert.

      - alert: MalachiConsumerOffsetsAboutToExpire
        expr: min by (job, topic, group) (malachi_group_offsets_expiry_seconds) < 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} lags on {{ $labels.topic }}, and its offsets expire within a day"
          runbook: docs/operators/alerts.md#malachiconsumeroffsetsabouttoexpire
        #: A Kafka group has unread records and no members, so its
        #: [offsets will expire](../developers/consumer-groups.md#when-offsets-expire). Start a consumer, raise or
        #: unset the retention of offsets, or delete unused groups.

      - alert: MalachiConsumerOffsetsExpired
        expr: increase(malachi_group_expired_with_lag_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has deleted the expired offsets of a lagging Kafka group"
          runbook: docs/operators/alerts.md#malachiconsumeroffsetsexpired
        #: Search that node's log for `offsets of a lagging Kafka group have expired`, which names the group and its
        #: lag. If the group is to run again, start it with `auto.offset.reset=earliest`, or give it offsets first.

      - alert: MalachiConsumerLostRecords
        expr: max by (job, topic, group) (malachi_group_lost_records) > 0
        labels: { severity: warning }
        annotations:
          summary: "Retention deleted records of {{ $labels.topic }} before {{ $labels.group }} committed them"
          runbook: docs/operators/alerts.md#malachiconsumerlostrecords-1
        #: `malachi explain group` gives the count. The alert ends an hour after the group moves on, or when you reset
        #: it.

      - alert: MalachiConsumerBlocked
        expr: max by (job, topic, group) (malachi_group_blocked_seconds) > 300
        labels: { severity: warning }
        annotations:
          summary: "An open transaction keeps {{ $labels.group }} from reading {{ $labels.topic }}"
          runbook: docs/operators/alerts.md#malachiconsumerblocked
        #: A group waits for a Kafka transaction that has been open for 5 minutes. Find its producer with
        #: `malachi transaction list --topic TOPIC`, and restart it or
        #: [abort the transaction](../developers/consumer-groups.md#unblock-a-group). Raise the threshold if your
        #: transactions are meant to last that long.

      - alert: MalachiSlowFlushes
        expr: histogram_quantile(0.99, rate(malachi_storage_flush_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Flushes on {{ $labels.instance }} take over 500 ms at p99"
          runbook: docs/operators/alerts.md#malachislowflushes
        #: Acknowledgements wait for these flushes. Look for competing I/O or a throttled volume. See [failing disks].

      - alert: MalachiCoreSaturated
        expr: rate(malachi_core_busy_seconds_total[5m]) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The core thread of {{ $labels.instance }} is saturated"
          runbook: docs/operators/alerts.md#malachicoresaturated
        #: More CPUs do not help this one thread. Have producers send larger batches, or add nodes and split the
        #: busiest ranges.

      - alert: MalachiProducersRefused
        expr: rate(malachi_produce_refused_total{reason="overloaded"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing producers as overloaded"
          runbook: docs/operators/alerts.md#malachiproducersrefused
        #: Records arrive faster than the replicas store them. Check flush latency and core utilization on every node,
        #: then slow the producers or add nodes. See [failing disks].

      - alert: MalachiDescriptorsRunningOut
        expr: malachi_open_descriptors / malachi_open_descriptors_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near its limit on open files"
          runbook: docs/operators/alerts.md#malachidescriptorsrunningout
        #: At the limit, the node accepts no connections. Check `malachi_connections` for a client that leaks them, or
        #: raise the limit and restart the node. See [logins].

      - alert: MalachiClockWrong
        expr: abs(malachi_clock_skew_seconds) > 5 or malachi_retention_held > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong or unconfirmed"
          runbook: docs/operators/alerts.md#malachiclockwrong
        #: Fix the host's time synchronization. While `malachi_retention_held` is 1, nothing expires by age and disk
        #: use grows. See [clocks].

      - alert: MalachiRetentionNotRunning
        expr: sum by (job) (increase(malachi_retention_sweep_duration_seconds_count[15m])) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "No node runs retention sweeps"
          runbook: docs/operators/alerts.md#malachiretentionnotrunning
        #: Nothing expires. A sweep needs a quorum of the cluster Raft group, so check `malachi cluster status`. See
        #: [retention].

      - alert: MalachiPolicyUndefined
        expr: increase(malachi_retention_unresolved_policy_sweeps_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.topic }} is bound to a policy that does not exist"
          runbook: docs/operators/alerts.md#malachipolicyundefined
        #: By default such a topic keeps all its data, and **its new records are not backed up**. `malachi policy get`
        #: names the policy: define it, or bind the topic to another. See [retention].

      - alert: MalachiOrphansNotDeleted
        expr: malachi_store_orphaned_replicas > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Orphaned replicas take up space on {{ $labels.instance }}"
          runbook: docs/operators/alerts.md#malachiorphansnotdeleted
        #: By default the broker only reports replicas of topics that it has no record of. Check that they are not
        #: needed before you have them deleted. See [orphans].

      - alert: MalachiScrubNotRunning
        expr: |
          increase(malachi_storage_scrub_segments_total{result="verified"}[30m]) == 0
          and on (job, instance) malachi_store_replicas > malachi_store_active_replicas
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not verify its sealed replicas"
          runbook: docs/operators/alerts.md#malachiscrubnotrunning
        #: Corruption will go unnoticed until a consumer reads it. Check `MALACHI_SCRUB_ENABLED` and
        #: `MALACHI_SCRUB_INTERVAL_MS`, and use `malachi segment verify` meanwhile.

      - alert: MalachiLogLinesDropped
        expr: increase(malachi_log_lines_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped log or audit lines"
          runbook: docs/operators/alerts.md#malachiloglinesdropped
        #: Whatever reads the broker's standard error is slow or has failed. Fix the log collector; the lines cannot be
        #: recovered. See [logs].

      - alert: MalachiCertificateExpiring
        expr: malachi_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the {{ $labels.listener }} certificate expires within 14 days"
          runbook: docs/operators/alerts.md#malachicertificateexpiring
        #: Renew the certificate of that `listener` and [replace its files](security.md#rotate-certificates); no
        #: restart is needed. After the expiry, new connections fail. If your certificates last under a month, lower
        #: the threshold.

      - alert: MalachiCertificateReloadFailing
        expr: malachi_tls_reload_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses its new {{ $labels.listener }} TLS files"
          runbook: docs/operators/alerts.md#malachicertificatereloadfailing
        #: The files on disk fail a [check](security.md#tls), which the log line `failed to reload certificates` names.
        #: The old certificate is still in use, but the node would not start again. Fix the files before any restart.

      - alert: MalachiAuditEventsDropped
        expr: increase(malachi_audit_events_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lost audit events"
          runbook: docs/operators/alerts.md#malachiauditeventsdropped
        #: The [audit file](security.md#audit-log) cannot be written, or its volume is too slow. The log line
        #: `cannot write the audit log` has the cause. Writing resumes by itself once you fix it.

  #: ## Kafka clients
  #:
  #: The alerts above cover Kafka's topics and groups too, except for the critical form of
  #: `MalachiConsumerLostRecords`.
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
        #: Clients retry most of these errors silently, so an application may only look slow.
        #:
        #: | `error` | Next step |
        #: |---|---|
        #: | `KAFKA_STORAGE_ERROR` | A consumer is stuck at records that are unreadable, or may be lost. See [corruption] and [lost records] |
        #: | `NOT_ENOUGH_REPLICAS` | A range stores nothing. Run `malachi explain range`. See [failing writes] |
        #: | `COORDINATOR_…` | A vnode has no leader. See [Raft] |
        #: | `GROUP_MAX_SIZE_REACHED`, `INVALID_COMMIT_OFFSET_SIZE` | A group has too many members, or a commit too much metadata. See the [limits](../reference/kafka-differences.md#limits) |

      - alert: MalachiKafkaOffsetOutOfRange
        expr: increase(malachi_kafka_errors_total{api="Fetch",error="OFFSET_OUT_OF_RANGE"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A Kafka consumer on {{ $labels.instance }} lost its position"
          runbook: docs/operators/alerts.md#malachikafkaoffsetoutofrange
        #: Retention has probably [overtaken a consumer](retention.md#when-a-consumer-falls-behind), which may then
        #: skip the retained records too. A fetch names no group, so look for a sudden drop in
        #: `malachi_group_lag_records`. Stop that group and use `malachi group reset` to read what is left. See
        #: [stalled groups].

      - alert: MalachiTableFull
        expr: increase(malachi_table_refusals_total[10m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The table {{ $labels.table }} on {{ $labels.instance }} refuses new entries"
          runbook: docs/operators/alerts.md#malachitablefull
        #: New topics, groups, producers or transactions are being refused. On that node, the log line `table is full`
        #: names the user. [Bounded tables](../reference/bounded-tables.md) says how to make room.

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
        #: Each lost member causes a rebalance and redelivery. On that node, the log line `kafka group rebalances`
        #: names the group, the member and its address. With `session_expired`, look for a consumer that crashes or
        #: pauses. With `rebalance_timeout`, it takes too long between polls.

      - alert: MalachiKafkaGroupRebalancing
        expr: malachi_kafka_groups_rebalancing > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Kafka groups on {{ $labels.instance }} have been rebalancing for 15 minutes"
          runbook: docs/operators/alerts.md#malachikafkagrouprebalancing
        #: Some partitions may have no consumer meanwhile. The same log line names the groups, and
        #: `malachi group describe` lists their members. A rebalance waits up to `max.poll.interval.ms` for a busy
        #: member, so restart one that hangs.

  #: ## Mirrors
  - name: malachi-mirrors
    rules:
      - alert: MalachiMirrorBehind
        expr: max by (job) (min by (job, topic) (malachi_mirror_age_seconds)) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A mirror is more than five minutes behind its source"
          runbook: docs/operators/alerts.md#malachimirrorbehind
        #: A promotion now would lose recent records, or make groups repeat much work. This is normal during the first
        #: copy. Otherwise check that the [importer](standby.md#watch-it) runs, and read its warnings. One topic holds
        #: back the offsets of all, and `malachi_mirror_records_age_seconds` names it.

      - alert: MalachiMirrorStopped
        expr: max by (job, topic) (malachi_mirror_stopped) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The mirror {{ $labels.topic }} no longer follows its source"
          runbook: docs/operators/alerts.md#malachimirrorstopped
        #: The topic keeps its records, but gets no new ones. Unless the source has deleted it, it also holds back all
        #: groups' offsets, and no mirror deletes old records. `malachi topic describe` gives the
        #: [cause](standby.md#when-a-topic-stops).

  #: ## Tiered storage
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
        #: Losing the cluster now loses everything since the last backup, and newer segments cannot leave the disks.
        #: `malachi tier status` gives the cause. After fixing it, run `malachi tier backup`.

      - alert: MalachiBackupBehind
        expr: min by (job) (malachi_tier_backup_behind) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Backups lack the recent records of some topics"
          runbook: docs/operators/alerts.md#malachibackupbehind
        #: Uploads lag, or a vnode or a range is unavailable. This is normal until the first backlog has drained.
        #: `malachi_topic_backup_age_seconds` names the topics. Group positions and transactions are
        #: [held back](backup.md#what-is-consistent) with them.

      - alert: MalachiUploadBacklog
        expr: |
          sum by (job) (malachi_tier_backlog_bytes) > 1e9
          and sum by (job) (malachi_tier_backlog_bytes) >= sum by (job) (malachi_tier_backlog_bytes offset 10m)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The upload backlog does not shrink"
          runbook: docs/operators/alerts.md#malachiuploadbacklog
        #: Disks fill until producers get `storage_full`; `malachi tier status` estimates when. Look for
        #: `upload failed` in the logs, and check the bandwidth to the store.

      - alert: MalachiObjectStoreFailing
        expr: malachi_tier_store_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Requests of {{ $labels.instance }} to the object store fail"
          runbook: docs/operators/alerts.md#malachiobjectstorefailing
        #: Consumers of remote records wait. `malachi tier status` shows the store's error. Check that node's
        #: credentials and network.

      - alert: MalachiLocationFenced
        expr: max by (job) (malachi_tier_fenced) > 0
        labels: { severity: critical }
        annotations:
          summary: "The cluster no longer owns its location"
          runbook: docs/operators/alerts.md#malachilocationfenced
        #: Uploads and backups have stopped. Look for a restored or cloned cluster with the same location. If this one
        #: should own it, stop the other and run `malachi tier take-over`. Its remote records are safe until the other
        #: cluster drops the backup that this one has protected.

      - alert: MalachiObjectsDamaged
        expr: max by (job) (malachi_tier_missing_objects + increase(malachi_tier_damaged_total[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Objects in the location are missing or corrupt"
          runbook: docs/operators/alerts.md#malachiobjectsdamaged
        #: Remove any lifecycle rule that expires objects. Segments that still have replicas are uploaded again. For
        #: the others, restore the objects that the logs name from the bucket's old versions, or
        #: [give them up](tiered-storage.md#give-up-lost-objects).

      - alert: MalachiSweepFailing
        expr: min by (job) (malachi_tier_sweep_failing) > 0
        for: 120m
        labels: { severity: warning }
        annotations:
          summary: "Unused objects are not being deleted"
          runbook: docs/operators/alerts.md#malachisweepfailing
        #: The bucket grows, and deleted records remain in it. `malachi tier status` shows the error. Check the
        #: permission to delete.

#: [node down]: troubleshooting.md#a-node-is-down-or-cannot-join
#: [failing writes]: troubleshooting.md#produce-requests-fail-or-hang
#: [Raft]: troubleshooting.md#a-raft-group-is-degraded
#: [unusable directories]: troubleshooting.md#a-data-directory-is-unusable
#: [full disks]: troubleshooting.md#a-disk-is-full
#: [failing disks]: troubleshooting.md#a-disk-is-slow-or-failing
#: [corruption]: troubleshooting.md#a-replica-is-corrupt
#: [lost records]: troubleshooting.md#records-are-lost
#: [stalled groups]: ../developers/consumer-groups.md#find-out-why-a-group-lags
#: [under-replication]: troubleshooting.md#segments-stay-under-replicated
#: [retention]: troubleshooting.md#old-records-are-not-deleted
#: [clocks]: retention.md#when-a-clock-is-wrong
#: [orphans]: retention.md#clean-up-orphaned-replicas
#: [partitions]: troubleshooting.md#the-network-is-partitioned
#: [logins]: troubleshooting.md#clients-cannot-connect-or-log-in
#: [logs]: monitoring.md#logs
#: [racks]: placement.md#spread-replicas-across-zones
