# What to be woken by. Load it as a rule file of Prometheus 2.40 or newer; every node is
# expected to be scraped under job="hypercache" (else replace it in the first two rules) on its
# management port. `runbook` names the section of docs/operations.md that says what to do.
# Unit tests are in alerts_test.yaml: promtool test rules alerts_test.yaml
groups:
  - name: hypercache-cluster
    rules:
      - alert: HypercacheNodeDown
        expr: up{job="hypercache"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node is down, unreachable, or rejects the scraper's credentials."
          runbook: docs/operations.md#replica-loss

      - alert: HypercacheNoNodes
        # A pod without an address is no target, so it is not down either.
        expr: absent(up{job="hypercache"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no node to scrape"
          description: "No pod is running, or the scraper does not find them."
          runbook: docs/operations.md#replica-loss

      - alert: HypercacheSplitBrain
        expr: |
          max by (job) (hypercache_dist_members_alive) > min by (job) (hypercache_dist_members_alive)
            or max by (job) (hypercache_dist_fenced) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} do not agree on who is alive"
          description: "A network partition has split the cluster; the minority side refuses quorum requests."
          runbook: docs/operations.md#split-brain

      - alert: HypercacheMajorityLost
        # A node that has not joined a cluster has epoch 0, and no opinion.
        expr: |
          min by (job) (hypercache_dist_majority_lost and on (job, instance) hypercache_dist_roster_epoch > 0) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} reaches a majority of the cluster"
          description: "Writes fail, and new nodes cannot take over, until members return or an operator recovers the cluster."
          runbook: docs/operations.md#lost-majority

      - alert: HypercacheReplicaLoss
        # A member counts as dead only until it is removed.
        expr: |
          max by (job) (hypercache_dist_members_dead) > 0
            or min by (job) (hypercache_dist_members_missing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} are dead or missing"
          description: "The next failure can stop writes. Bring the nodes back."
          runbook: docs/operations.md#replica-loss

      - alert: HypercacheNodeAwaited
        expr: min by (job) (hypercache_dist_full_grace_left_seconds > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} waits {{ $value | humanizeDuration }} more for absent nodes, and then evicts keys"
          description: "Their keys lack a replica, so another failure stops writes. Bring back the nodes that hypercache status names."
          runbook: docs/operations.md#a-node-is-awaited

      - alert: HypercacheNodeMisplaced
        expr: max by (job) (hypercache_dist_members_misplaced) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} run in the wrong zone"
          description: "That zone has two replicas of some keys, and keys are evicted when the wait for those members ends, by default after an hour. Move back the nodes that hypercache status names."
          runbook: docs/operations.md#a-node-is-in-the-wrong-zone

      - alert: HypercacheZoneCritical
        expr: max by (job) (hypercache_dist_zone_critical) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} depends on one of its zones"
          description: "The loss of the zone that hypercache status names would stop writes. Spread the nodes evenly over three zones."
          runbook: docs/operations.md#a-node-is-in-the-wrong-zone

      - alert: HypercacheQuorumsAtRisk
        # Members are awaited only while every key has its quorum, as after the loss of one zone.
        expr: |
          max by (job) (hypercache_dist_members_dead + hypercache_dist_members_suspect
            unless hypercache_dist_members_dead + hypercache_dist_members_suspect == hypercache_dist_members_awaited) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} are dead or suspect at once"
          description: "With three replicas, some keys have lost their quorum."
          runbook: docs/operations.md#replica-loss

      - alert: HypercacheQuorumFailures
        expr: |
          sum by (job) (rate(hypercache_dist_write_quorum_failures_total[2m])
            + rate(hypercache_dist_read_quorum_failures_total[2m])
            + rate(hypercache_dist_conditional_quorum_failures_total[2m])
            + rate(hypercache_dist_fenced_requests_total[2m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses {{ $value | humanize }} requests per second because it has no quorum"
          description: "Clients get 503. Replicas are down or slow, or the network is partitioned."
          runbook: docs/operations.md#replica-loss

      - alert: HypercacheHintOverflow
        expr: |
          increase(hypercache_dist_hinted_dropped_total[5m])
            + increase(hypercache_dist_hinted_global_dropped_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping hints: {{ $value | humanize }} in five minutes"
          description: "The hint queue for an unreachable node has overflowed; anti-entropy will repair that node instead."
          runbook: docs/operations.md#hint-queue-overflow

      - alert: HypercacheRebalanceStuck
        expr: |
          min_over_time(hypercache_dist_roster_changing[15m]) == 1
            and on (job, instance) delta(hypercache_dist_partitions_missing[15m]) >= 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is stuck in a rebalance"
          description: "A member is dead but within its grace period, is not advancing, or cannot be copied from."
          runbook: docs/operations.md#rebalance-under-load

      - alert: HypercacheBootstrapStuck
        expr: |
          min_over_time(hypercache_bootstrapping[10m]) == 1
            and on (job, instance) delta(hypercache_dist_partitions_missing[10m]) >= 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is stuck bootstrapping"
          description: "Its peers are down or reject its token, or it has not found its cluster."
          runbook: docs/operations.md#bootstrap-stuck

      - alert: HypercacheDrainStuck
        expr: hypercache_draining == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been draining for ten minutes"
          description: "It is waiting for other nodes to copy its data, or was drained and never stopped."
          runbook: docs/operations.md#drain-not-draining

      - alert: HypercacheClockSkew
        expr: hypercache_clock_offset_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off"
          description: "Its clock differs from most members. It displays wrong timestamps, and may reject valid certificates and identity tokens."
          runbook: docs/operations.md#clocks-apart

  - name: hypercache-node
    rules:
      - alert: HypercacheSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(hypercache_request_duration_seconds_bucket{operation=~"get|put|delete"}[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One request in a hundred at {{ $labels.instance }} takes over {{ $value | humanizeDuration }}"
          description: "Break the latency down by the operation and via labels."
          runbook: docs/operations.md#slow-requests

      - alert: HypercacheCoreStalled
        expr: hypercache_stall_max_seconds > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} stalled for {{ $value | humanizeDuration }}"
          description: "A long task is blocking the core, or the core is starved of CPU."
          runbook: docs/operations.md#slow-requests

      - alert: HypercacheCoreSaturated
        expr: rate(hypercache_core_busy_seconds_total[5m]) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} is saturated"
          description: "Its clients wait. If other cores are idle, look for a hot key or hash tag."
          runbook: docs/operations.md#slow-requests

      - alert: HypercacheThrottled
        expr: rate(hypercache_throttled_seconds_total[5m]) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is throttled by its CPU quota"
          description: "Give it whole cores with requests equal to limits under the static CPU manager."
          runbook: docs/operations.md#slow-requests

      - alert: HypercacheMemoryHigh
        expr: |
          process_resident_memory_bytes
            / on (job, instance) (hypercache_process_memory_limit_bytes > 0) > 0.92
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizePercentage }} of its memory limit"
          description: "It will be OOM-killed at the limit. Lower HYPERCACHE_MEMORY_LIMIT or raise the container's."
          runbook: docs/operations.md#memory

      - alert: HypercacheLocksMayBeLost
        expr: sum by (job, instance) (increase(hypercache_unkept_items_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot protect all locks from eviction"
          description: "The room for protected items is used up. Further locks can be evicted."
          runbook: docs/operations.md#memory

      - alert: HypercacheSnapshotFailed
        expr: |
          hypercache_snapshot_directory_unwritable == 1
            or (hypercache_snapshot_files_failed > 0 and on (job, instance) time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot rely on its snapshots"
          description: "Its snapshot directory is not writable, or its last snapshot was incomplete. The log names the file."
          runbook: docs/operations.md#all-nodes-have-to-stop

      - alert: HypercacheCrowded
        expr: |
          sum by (job, instance) (rate(hypercache_requests_crowded_total[5m]))
            + sum by (job, instance) (rate(hypercache_connections_refused_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejecting clients"
          description: "Too many connections, or too many bytes in flight."
          runbook: docs/operations.md#hostile-and-broken-clients

      - alert: HypercacheRequestsRefused
        # increase() misses a refusal that comes before the first scrape of a process.
        expr: |
          count by (job, reason, setting) (
            increase(hypercache_redis_refusals_total[1h]) > 0
              or (hypercache_redis_refusals_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has refused Redis requests in the last hour: {{ $labels.reason }}"
          description: >-
            The application may hide the error.
            {{ if eq $labels.setting "none" }}No setting allows such requests.{{ else }}The setting that allows them is {{ $labels.setting }}.{{ end }}
            {{- if eq $labels.reason "collection_limit" }} To find the collection, see the largest keys in `hypercache top`.{{ end }}
          runbook: docs/operations.md#refused-requests

      - alert: HypercacheCertificateEnds
        expr: |
          hypercache_certificate_expires_timestamp_seconds > 0
            and hypercache_certificate_expires_timestamp_seconds - time() < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within two weeks"
          description: "Replace certificate and key in place; nothing needs a restart."
          runbook: docs/operations.md#nobody-gets-in

      - alert: HypercacheCredentialsBroken
        expr: hypercache_security_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to reload its credentials"
          description: "The old credentials stay in use; the log names the setting and the file."
          runbook: docs/operations.md#nobody-gets-in
