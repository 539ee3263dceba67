# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: a cluster in good health is silent
    interval: 15s
    input_series:
      - {series: 'up{job="hypercache", instance="a"}', values: '1x120'}
      - {series: 'hypercache_dist_members_alive{job="hypercache", instance="a"}', values: '2x120'}
      - {series: 'hypercache_dist_members_alive{job="hypercache", instance="b"}', values: '2x120'}
      - {series: 'hypercache_dist_members_dead{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_members_suspect{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_fenced{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_roster_changing{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_partitions_missing{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_bootstrapping{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_hinted_dropped_total{job="hypercache", instance="a"}', values: '7x120'}
      - {series: 'hypercache_dist_hinted_global_dropped_total{job="hypercache", instance="a"}', values: '0x120'}
      # For a dead member that was removed.
      - {series: 'hypercache_dist_hinted_discarded_total{job="hypercache", instance="a"}', values: '0x60 500x60'}
      - {series: 'hypercache_dist_write_quorum_failures_total{job="hypercache", instance="a"}', values: '3x120'}
      - {series: 'hypercache_dist_read_quorum_failures_total{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_conditional_quorum_failures_total{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_dist_fenced_requests_total{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'hypercache_certificate_expires_timestamp_seconds{job="hypercache", instance="a"}', values: '0x120'}
      - {series: 'process_resident_memory_bytes{job="hypercache", instance="a"}', values: '99x120'}
      - {series: 'hypercache_process_memory_limit_bytes{job="hypercache", instance="a"}', values: '0x120'}
    alert_rule_test:
      - {eval_time: 29m, alertname: HypercacheNodeDown}
      - {eval_time: 29m, alertname: HypercacheSplitBrain}
      - {eval_time: 29m, alertname: HypercacheReplicaLoss}
      - {eval_time: 29m, alertname: HypercacheQuorumsAtRisk}
      - {eval_time: 29m, alertname: HypercacheQuorumFailures}
      - {eval_time: 29m, alertname: HypercacheHintOverflow}
      - {eval_time: 29m, alertname: HypercacheRebalanceStuck}
      - {eval_time: 29m, alertname: HypercacheBootstrapStuck}
      - {eval_time: 29m, alertname: HypercacheCertificateEnds}
      - {eval_time: 29m, alertname: HypercacheMemoryHigh}

  - name: split brain, two sides that see each other dead
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_members_alive{job="hypercache", instance="a"}', values: '5x8 3x40'}
      - {series: 'hypercache_dist_members_alive{job="hypercache", instance="d"}', values: '5x8 2x40'}
      - {series: 'hypercache_dist_members_dead{job="hypercache", instance="a"}', values: '0x8 2x40'}
      - {series: 'hypercache_dist_members_suspect{job="hypercache", instance="a"}', values: '0x48'}
    alert_rule_test:
      - {eval_time: 2m, alertname: HypercacheSplitBrain}
      - eval_time: 4m
        alertname: HypercacheSplitBrain
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "The nodes of hypercache do not agree on who is alive"
              description: "A network partition has split the cluster; the minority side refuses quorum requests."
              runbook: docs/operations.md#split-brain
      - eval_time: 4m
        alertname: HypercacheQuorumsAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "2 members of hypercache are dead or suspect at once"
              description: "With three replicas, some keys have lost their quorum."
              runbook: docs/operations.md#replica-loss

  - name: a lost majority, beside a node that has not joined
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_majority_lost{job="hypercache", instance="a"}', values: '0x8 1x32'}
      - {series: 'hypercache_dist_roster_epoch{job="hypercache", instance="a"}', values: '1x40'}
      - {series: 'hypercache_dist_majority_lost{job="hypercache", instance="new"}', values: '0x40'}
      - {series: 'hypercache_dist_roster_epoch{job="hypercache", instance="new"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 2m30s, alertname: HypercacheMajorityLost}
      - eval_time: 4m
        alertname: HypercacheMajorityLost
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "No node of hypercache reaches a majority of the cluster"
              description: "Writes fail, and new nodes cannot take over, until members return or an operator recovers the cluster."
              runbook: docs/operations.md#lost-majority

  - name: the majority is not lost while another side has it
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_majority_lost{job="hypercache", instance="a"}', values: '1x40'}
      - {series: 'hypercache_dist_roster_epoch{job="hypercache", instance="a"}', values: '1x40'}
      - {series: 'hypercache_dist_majority_lost{job="hypercache", instance="b"}', values: '0x40'}
      - {series: 'hypercache_dist_roster_epoch{job="hypercache", instance="b"}', values: '2x40'}
    alert_rule_test:
      - {eval_time: 9m, alertname: HypercacheMajorityLost}

  - name: an incomplete snapshot alerts for an hour, an unwritable directory until it is fixed
    interval: 1m
    input_series:
      - {series: 'hypercache_snapshot_files_failed{job="hypercache", instance="a"}', values: '1x70'}
      - {series: 'process_start_time_seconds{job="hypercache", instance="a"}', values: '0x70'}
      - {series: 'hypercache_snapshot_directory_unwritable{job="hypercache", instance="b"}', values: '0x64 1x6'}
    alert_rule_test:
      - eval_time: 5m
        alertname: HypercacheSnapshotFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: a}
            exp_annotations:
              summary: "a cannot rely on its snapshots"
              description: "Its snapshot directory is not writable, or its last snapshot was incomplete. The log names the file."
              runbook: docs/operations.md#all-nodes-have-to-stop
      - {eval_time: 62m, alertname: HypercacheSnapshotFailed}
      - eval_time: 68m
        alertname: HypercacheSnapshotFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: b}
            exp_annotations:
              summary: "b cannot rely on its snapshots"
              description: "Its snapshot directory is not writable, or its last snapshot was incomplete. The log names the file."
              runbook: docs/operations.md#all-nodes-have-to-stop

  - name: split brain, only a fenced node can be scraped
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_members_alive{job="hypercache", instance="d"}', values: '1x40'}
      - {series: 'hypercache_dist_fenced{job="hypercache", instance="d"}', values: '0x8 1x32'}
    alert_rule_test:
      - {eval_time: 2m30s, alertname: HypercacheSplitBrain}
      - eval_time: 4m
        alertname: HypercacheSplitBrain
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "The nodes of hypercache do not agree on who is alive"
              description: "A network partition has split the cluster; the minority side refuses quorum requests."
              runbook: docs/operations.md#split-brain

  - name: a node runs in the wrong zone
    interval: 1m
    input_series:
      - {series: 'hypercache_dist_members_misplaced{job="hypercache", instance="a"}', values: '0 1x8'}
    alert_rule_test:
      - {eval_time: 3m, alertname: HypercacheNodeMisplaced}
      - eval_time: 8m
        alertname: HypercacheNodeMisplaced
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache}
            exp_annotations:
              summary: "1 members of hypercache run in the wrong zone"
              description: "That zone has two replicas of some keys, and keys are evicted when the wait for those members ends, by default after an hour. Move back the nodes that hypercache status names."
              runbook: docs/operations.md#a-node-is-in-the-wrong-zone

  - name: three nodes are left in two zones
    interval: 1m
    input_series:
      - {series: 'hypercache_dist_zone_critical{job="hypercache", instance="a"}', values: '0 1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: HypercacheZoneCritical}
      - eval_time: 20m
        alertname: HypercacheZoneCritical
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache}
            exp_annotations:
              summary: "hypercache depends on one of its zones"
              description: "The loss of the zone that hypercache status names would stop writes. Spread the nodes evenly over three zones."
              runbook: docs/operations.md#a-node-is-in-the-wrong-zone

  - name: a zone is awaited, and then a further node dies
    interval: 1m
    input_series:
      - {series: 'hypercache_dist_members_dead{job="hypercache", instance="a"}', values: '0 2x5 3x3'}
      - {series: 'hypercache_dist_members_suspect{job="hypercache", instance="a"}', values: '0x10'}
      - {series: 'hypercache_dist_members_awaited{job="hypercache", instance="a"}', values: '0 0 2x8'}
      - {series: 'hypercache_dist_full_grace_left_seconds{job="hypercache", instance="a"}', values: '0 0 3540-60x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: HypercacheNodeAwaited}
      - {eval_time: 5m, alertname: HypercacheQuorumsAtRisk}
      - eval_time: 5m
        alertname: HypercacheNodeAwaited
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache}
            exp_annotations:
              summary: "hypercache waits 56m 0s more for absent nodes, and then evicts keys"
              description: "Their keys lack a replica, so another failure stops writes. Bring back the nodes that hypercache status names."
              runbook: docs/operations.md#a-node-is-awaited
      - eval_time: 9m
        alertname: HypercacheQuorumsAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "3 members of hypercache are dead or suspect at once"
              description: "With three replicas, some keys have lost their quorum."
              runbook: docs/operations.md#replica-loss

  - name: replica loss, but not for a restart
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_members_dead{job="hypercache", instance="a"}', values: '0x4 1x8 0x20 1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: HypercacheReplicaLoss}
      - {eval_time: 12m, alertname: HypercacheReplicaLoss}
      - eval_time: 15m
        alertname: HypercacheReplicaLoss
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache}
            exp_annotations:
              summary: "1 members of hypercache are dead or missing"
              description: "The next failure can stop writes. Bring the nodes back."
              runbook: docs/operations.md#replica-loss

  - name: one of three pods is no longer a target, and is removed after a minute
    interval: 15s
    input_series:
      - {series: 'up{job="hypercache", instance="a"}', values: '1x40'}
      - {series: 'up{job="hypercache", instance="c"}', values: '1x3 stale'}
      - {series: 'hypercache_dist_members_dead{job="hypercache", instance="a"}', values: '0x3 1x3 0x32'}
      - {series: 'hypercache_dist_members_missing{job="hypercache", instance="a"}', values: '0x7 1x32'}
    alert_rule_test:
      - {eval_time: 7m, alertname: HypercacheNoNodes}
      - eval_time: 6m15s
        alertname: HypercacheReplicaLoss
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache}
            exp_annotations:
              summary: "1 members of hypercache are dead or missing"
              description: "The next failure can stop writes. Bring the nodes back."
              runbook: docs/operations.md#replica-loss

  - name: no pod is left
    interval: 15s
    input_series:
      - {series: 'up{job="hypercache", instance="a"}', values: '1x3 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: HypercacheNoNodes}
      - eval_time: 4m
        alertname: HypercacheNoNodes
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "hypercache has no node to scrape"
              description: "No pod is running, or the scraper does not find them."
              runbook: docs/operations.md#replica-loss

  - name: one core of two is saturated
    interval: 15s
    input_series:
      - {series: 'hypercache_core_busy_seconds_total{job="hypercache", instance="a", core="0"}', values: '0+9x48'}
      - {series: 'hypercache_core_busy_seconds_total{job="hypercache", instance="a", core="1"}', values: '0+15x48'}
    alert_rule_test:
      - eval_time: 11m
        alertname: HypercacheCoreSaturated
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: a, core: "1"}
            exp_annotations:
              summary: "Core 1 of a is saturated"
              description: "Its clients wait. If other cores are idle, look for a hot key or hash tag."
              runbook: docs/operations.md#slow-requests

  - name: quorums that fail
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_write_quorum_failures_total{job="hypercache", instance="a"}', values: '0x8 15+15x40'}
      - {series: 'hypercache_dist_read_quorum_failures_total{job="hypercache", instance="a"}', values: '0x48'}
      - {series: 'hypercache_dist_conditional_quorum_failures_total{job="hypercache", instance="a"}', values: '0x48'}
      - {series: 'hypercache_dist_fenced_requests_total{job="hypercache", instance="a"}', values: '0x48'}
    alert_rule_test:
      - {eval_time: 2m, alertname: HypercacheQuorumFailures}
      - eval_time: 8m
        alertname: HypercacheQuorumFailures
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "hypercache refuses 1 requests per second because it has no quorum"
              description: "Clients get 503. Replicas are down or slow, or the network is partitioned."
              runbook: docs/operations.md#replica-loss

  - name: locks and counters that fail
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_write_quorum_failures_total{job="hypercache", instance="a"}', values: '0x48'}
      - {series: 'hypercache_dist_read_quorum_failures_total{job="hypercache", instance="a"}', values: '0x48'}
      - {series: 'hypercache_dist_conditional_quorum_failures_total{job="hypercache", instance="a"}', values: '0x8 15+15x40'}
      - {series: 'hypercache_dist_fenced_requests_total{job="hypercache", instance="a"}', values: '0x48'}
    alert_rule_test:
      - {eval_time: 2m, alertname: HypercacheQuorumFailures}
      - eval_time: 8m
        alertname: HypercacheQuorumFailures
        exp_alerts:
          - exp_labels: {severity: critical, job: hypercache}
            exp_annotations:
              summary: "hypercache refuses 1 requests per second because it has no quorum"
              description: "Clients get 503. Replicas are down or slow, or the network is partitioned."
              runbook: docs/operations.md#replica-loss

  - name: hints overflow, and the alert ends by itself
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_hinted_dropped_total{job="hypercache", instance="a"}', values: '0x8 4+4x5 24x80'}
      - {series: 'hypercache_dist_hinted_global_dropped_total{job="hypercache", instance="a"}', values: '0x94'}
    alert_rule_test:
      - {eval_time: 2m, alertname: HypercacheHintOverflow}
      - eval_time: 5m
        alertname: HypercacheHintOverflow
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: a}
            exp_annotations:
              summary: "a is dropping hints: 24 in five minutes"
              description: "The hint queue for an unreachable node has overflowed; anti-entropy will repair that node instead."
              runbook: docs/operations.md#hint-queue-overflow
      - {eval_time: 12m, alertname: HypercacheHintOverflow}

  - name: a rebalance that goes on is left alone, one that does not is told
    interval: 15s
    input_series:
      - {series: 'hypercache_dist_roster_changing{job="hypercache", instance="moves"}', values: '1x140'}
      - {series: 'hypercache_dist_partitions_missing{job="hypercache", instance="moves"}', values: '2000-10x140'}
      - {series: 'hypercache_dist_roster_changing{job="hypercache", instance="stuck"}', values: '1x140'}
      - {series: 'hypercache_dist_partitions_missing{job="hypercache", instance="stuck"}', values: '2000x140'}
    alert_rule_test:
      - {eval_time: 4m, alertname: HypercacheRebalanceStuck}
      - eval_time: 30m
        alertname: HypercacheRebalanceStuck
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: stuck}
            exp_annotations:
              summary: "stuck is stuck in a rebalance"
              description: "A member is dead but within its grace period, is not advancing, or cannot be copied from."
              runbook: docs/operations.md#rebalance-under-load

  - name: a bootstrap that gets nothing
    interval: 15s
    input_series:
      - {series: 'hypercache_bootstrapping{job="hypercache", instance="a"}', values: '1x140'}
      - {series: 'hypercache_dist_partitions_missing{job="hypercache", instance="a"}', values: '4096x140'}
    alert_rule_test:
      - eval_time: 25m
        alertname: HypercacheBootstrapStuck
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: a}
            exp_annotations:
              summary: "a is stuck bootstrapping"
              description: "Its peers are down or reject its token, or it has not found its cluster."
              runbook: docs/operations.md#bootstrap-stuck

  - name: a certificate that ends in ten days
    interval: 15s
    input_series:
      - {series: 'hypercache_certificate_expires_timestamp_seconds{job="hypercache", instance="a"}', values: '864000x8'}
      - {series: 'hypercache_certificate_expires_timestamp_seconds{job="hypercache", instance="b"}', values: '8640000x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: HypercacheCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: a}
            exp_annotations:
              summary: "A certificate of a expires within two weeks"
              description: "Replace certificate and key in place; nothing needs a restart."
              runbook: docs/operations.md#nobody-gets-in

  - name: slow requests, by the hundredth that is slowest
    interval: 15s
    input_series:
      - {series: 'hypercache_request_duration_seconds_bucket{job="hypercache", instance="a", operation="get", via="local", le="0.001"}', values: '0+90x120'}
      - {series: 'hypercache_request_duration_seconds_bucket{job="hypercache", instance="a", operation="get", via="local", le="0.1"}', values: '0+100x120'}
      - {series: 'hypercache_request_duration_seconds_bucket{job="hypercache", instance="a", operation="get", via="local", le="+Inf"}', values: '0+100x120'}
      - {series: 'hypercache_request_duration_seconds_bucket{job="hypercache", instance="b", operation="get", via="local", le="0.001"}', values: '0+100x120'}
      - {series: 'hypercache_request_duration_seconds_bucket{job="hypercache", instance="b", operation="get", via="local", le="+Inf"}', values: '0+100x120'}
    alert_rule_test:
      - {eval_time: 4m, alertname: HypercacheSlow}
      - eval_time: 25m
        alertname: HypercacheSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, instance: a}
            exp_annotations:
              summary: "One request in a hundred at a takes over 90.1ms"
              description: "Break the latency down by the operation and via labels."
              runbook: docs/operations.md#slow-requests

  - name: one refusal on each of two nodes is one alert, for an hour
    interval: 1m
    input_series:
      - {series: 'hypercache_redis_refusals_total{job="hypercache", instance="a", reason="script_keys", setting="HYPERCACHE_SCRIPTS"}', values: '0x9 1x70'}
      - {series: 'hypercache_redis_refusals_total{job="hypercache", instance="b", reason="script_keys", setting="HYPERCACHE_SCRIPTS"}', values: '4x9 5x70'}
      - {series: 'hypercache_redis_refusals_total{job="hypercache", instance="a", reason="keyspace_events", setting="none"}', values: '0x80'}
      - {series: 'process_start_time_seconds{job="hypercache", instance="a"}', values: '-9000x80'}
      - {series: 'process_start_time_seconds{job="hypercache", instance="b"}', values: '-9000x80'}
    alert_rule_test:
      - {eval_time: 9m, alertname: HypercacheRequestsRefused}
      - eval_time: 10m
        alertname: HypercacheRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, reason: script_keys, setting: HYPERCACHE_SCRIPTS}
            exp_annotations:
              summary: "hypercache has refused Redis requests in the last hour: script_keys"
              description: "The application may hide the error. The setting that allows them is HYPERCACHE_SCRIPTS."
              runbook: docs/operations.md#refused-requests
      - eval_time: 65m
        alertname: HypercacheRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, reason: script_keys, setting: HYPERCACHE_SCRIPTS}
            exp_annotations:
              summary: "hypercache has refused Redis requests in the last hour: script_keys"
              description: "The application may hide the error. The setting that allows them is HYPERCACHE_SCRIPTS."
              runbook: docs/operations.md#refused-requests
      - {eval_time: 75m, alertname: HypercacheRequestsRefused}

  - name: the alert on a full collection leads to its key
    interval: 1m
    input_series:
      - {series: 'hypercache_redis_refusals_total{job="hypercache", instance="a", reason="collection_limit", setting="HYPERCACHE_COLLECTION_LIMIT"}', values: '0 1'}
    alert_rule_test:
      - eval_time: 1m
        alertname: HypercacheRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, reason: collection_limit, setting: HYPERCACHE_COLLECTION_LIMIT}
            exp_annotations:
              summary: "hypercache has refused Redis requests in the last hour: collection_limit"
              description: >-
                The application may hide the error. The setting that allows them is HYPERCACHE_COLLECTION_LIMIT.
                To find the collection, see the largest keys in `hypercache top`.
              runbook: docs/operations.md#refused-requests

  - name: a refusal before the first scrape, also after a restart that leaves the counter at 1
    interval: 1m
    input_series:
      - {series: 'hypercache_redis_refusals_total{job="hypercache", instance="a", reason="keyspace_events", setting="none"}', values: '1x90'}
      - {series: 'process_start_time_seconds{job="hypercache", instance="a"}', values: '0x79 4800x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: HypercacheRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, reason: keyspace_events, setting: none}
            exp_annotations:
              summary: "hypercache has refused Redis requests in the last hour: keyspace_events"
              description: "The application may hide the error. No setting allows such requests."
              runbook: docs/operations.md#refused-requests
      - {eval_time: 70m, alertname: HypercacheRequestsRefused}
      - eval_time: 81m
        alertname: HypercacheRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: hypercache, reason: keyspace_events, setting: none}
            exp_annotations:
              summary: "hypercache has refused Redis requests in the last hour: keyspace_events"
              description: "The application may hide the error. No setting allows such requests."
              runbook: docs/operations.md#refused-requests

  - name: the other alerts of a node
    interval: 15s
    input_series:
      - {series: 'up{job="hypercache", instance="a"}', values: '0x80'}
      - {series: 'hypercache_draining{job="hypercache", instance="a"}', values: '1x80'}
      - {series: 'hypercache_clock_offset_seconds{job="hypercache", instance="a"}', values: '30x80'}
      - {series: 'hypercache_stall_max_seconds{job="hypercache", instance="a", core="0"}', values: '0.5x80'}
      - {series: 'hypercache_throttled_seconds_total{job="hypercache", instance="a"}', values: '0+3x80'}
      - {series: 'process_resident_memory_bytes{job="hypercache", instance="a"}', values: '95x80'}
      - {series: 'hypercache_process_memory_limit_bytes{job="hypercache", instance="a"}', values: '100x80'}
      - {series: 'hypercache_requests_crowded_total{job="hypercache", instance="a", core="0"}', values: '0+1x80'}
      - {series: 'hypercache_connections_refused_total{job="hypercache", instance="a", core="0"}', values: '0x80'}
      - {series: 'hypercache_security_reload_failing{job="hypercache", instance="a"}', values: '1x80'}
      - {series: 'hypercache_unkept_items_total{job="hypercache", instance="a", core="0"}', values: '0+1x80'}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing", severity=~".+"})
        eval_time: 19m
        exp_samples:
          - {value: 9}
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"HypercacheNodeDown|HypercacheDrainStuck|HypercacheClockSkew|HypercacheCoreStalled|HypercacheThrottled|HypercacheMemoryHigh|HypercacheCrowded|HypercacheCredentialsBroken|HypercacheLocksMayBeLost"}) > 1
        eval_time: 19m
