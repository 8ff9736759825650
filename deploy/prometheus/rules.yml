# Made by `cargo run -p yadkv-monitoring`: change it there. `runbook_url` is within the guide.
groups:
- name: yadkv-servers
  rules:
  - alert: YadkvTargetDown
    expr: up{job=~"yadkv-(pd|store)"} == 0
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} ({{ $labels.job }}) does not answer Prometheus"
      description: >-
        The process has ended, cannot be reached, or is too busy to answer. Nobody sees
        how it is.
      runbook_url: operate/runbooks/target-down.html
  - alert: YadkvRestarts
    expr: changes(process_start_time_seconds{job=~"yadkv-(pd|store)"}[1h]) > 2
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} ({{ $labels.job }}) was started {{ $value }} times in an hour"
      description: It ends again and again, and something starts it anew. Its log says why it ends.
      runbook_url: operate/runbooks/restarts.html
  - alert: YadkvResidentMemory
    expr: >-
      process_resident_memory_bytes > on (job, instance) 1.5 * sum by (job, instance)
      (yadkv_store_memory_limit_bytes) + 268435456
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} takes {{ $value | humanize1024 }}B of memory"
      description: >-
        More than all budgets of store.memory, half as much again and 256 MiB. The
        operating system may end it.
      runbook_url: operate/runbooks/resident-memory.html
- name: yadkv-cluster
  rules:
  - alert: YadkvPdLeader
    expr: sum by (job) (yadkv_pd_leads) != 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: "{{ $value }} placement drivers ({{ $labels.job }}) say that they lead"
      description: >-
        Without a leader no client finds a region anew, nothing is mended and no
        timestamp is given. What clients know goes on. Two for long are a network that is cut,
        or two clusters in one job.
      runbook_url: operate/runbooks/pd-leader.html
  - alert: YadkvStoreDown
    expr: max by (job, state) (yadkv_pd_stores{state=~"Disconnected|Down"}) > 0
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: "{{ $value }} stores are {{ $labels.state }}"
      description: "The placement driver does not hear them. Their regions go on with two of three replicas: one more failure makes data unavailable. After schedule.store_dead_time their replicas are made anew on other stores."
      runbook_url: operate/runbooks/store-down.html
  - alert: YadkvRegionsWithoutLeader
    expr: max by (job) (yadkv_pd_regions{state="without_leader"}) > 0
    for: 3m
    labels:
      severity: critical
    annotations:
      summary: "{{ $value }} regions have no leader"
      description: >-
        Their keys can be neither read nor written. Mostly two of the three stores of a
        region are gone.
      runbook_url: operate/runbooks/regions-without-leader.html
  - alert: YadkvRegionsNotMended
    expr: >-
      max by (job, state)
      (yadkv_pd_regions{state=~"with_(down|lagging|missing)_peer"}) > 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: "{{ $value }} regions are {{ $labels.state }} for an hour"
      description: "They should have been mended by now: no store can take a replica, moves do not end, or a store does not keep up."
      runbook_url: operate/runbooks/regions-not-mended.html
  - alert: YadkvRegionsStuck
    expr: max by (job) (yadkv_pd_stuck_regions) > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: "{{ $value }} regions cannot be mended"
      description: "They lack a replica, or have one on a store that is lost or leaves, and no other store can take it: mostly because there are too few stores, or their disks are full."
      runbook_url: operate/runbooks/regions-stuck.html
  - alert: YadkvOldStatesKept
    expr: max by (job) (yadkv_pd_safe_point_age_seconds) > 14400
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: What transactions replaced is kept for {{ $value | humanizeDuration }}
      description: >-
        It should go after gc.life, ten minutes if nothing else is set. A barrier keeps
        it, or a region without a leader. The disks fill, and scans look over it.
      runbook_url: operate/runbooks/old-states-kept.html
  - alert: YadkvPdClock
    expr: >-
      abs(yadkv_pd_clock_offset_seconds) > 5 or
      increase(yadkv_pd_clock_jumps_total[10m]) > 0
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: >-
        The wall clock of {{ $labels.instance }} has jumped or differs from the cluster
        clock
      description: >-
        Timestamps keep advancing at about the real rate. If most PD members have a
        wall clock that stays ahead for 15 minutes, timestamps follow it, and that cannot be
        undone. Correct the clock before then.
      runbook_url: operate/runbooks/pd-clock.html
  - alert: YadkvElections
    expr: >-
      sum by (job) (increase(yadkv_store_raft_elections_total[15m])) > 5 * sum by
      (job) (yadkv_store_peers{role="leader"}) + 5
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: "{{ $value | humanize }} campaigns in 15 minutes"
      description: "More than five for every region. Followers lose their leaders again and again: stores or the network between them stand still for a second at a time."
      runbook_url: operate/runbooks/elections.html
  - alert: YadkvReplicasDiffer
    expr: increase(yadkv_store_region_checks_total{found="different"}[25h]) > 0
    for: 0s
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }} found replicas of a region that differ"
      description: "A replica holds something else than the others at the same position of the log. One of them is wrong: by a fault of memory or disk that no checksum saw, or by a mistake in yadkv."
      runbook_url: operate/runbooks/replicas-differ.html
- name: yadkv-store
  rules:
  - alert: YadkvDamage
    expr: yadkv_store_damaged_files > 0 or yadkv_store_peers{role="halted"} > 0
    for: 0s
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }} has damaged data"
      description: >-
        Reads met bytes that are not what was written. Their regions are replaced on
        other stores by themselves; the disk is not to be trusted.
      runbook_url: operate/runbooks/damage.html
  - alert: YadkvWritesRefused
    expr: yadkv_store_writes_refused == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }} refuses writes"
      description: >-
        Less than 256 MiB of its disk are free, or its logs have all of store.log_size.
        Regions that it leads cannot be written; reads go on.
      runbook_url: operate/runbooks/writes-refused.html
  - alert: YadkvDiskFillsUp
    expr: >-
      yadkv_store_disk_free_bytes < 0.1 * yadkv_store_disk_size_bytes or
      (predict_linear(yadkv_store_disk_free_bytes[6h], 86400) < 0 and yadkv_store_disk_free_bytes <
      0.5 * yadkv_store_disk_size_bytes)
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: >-
        the disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left, now
        or in a day
      description: >-
        Less than a tenth of it is free, or less than a half and, if it goes on as in
        the last six hours, nothing in a day. Then writes are refused.
      runbook_url: operate/runbooks/disk-fills-up.html
  - alert: YadkvSlowDisk
    expr: >-
      histogram_quantile(0.99, sum by (job, instance, le)
      (rate(yadkv_store_raft_log_sync_seconds_bucket[5m]))) > 0.2 or histogram_quantile(0.99, sum by (job,
      instance, le) (rate(yadkv_pd_log_write_seconds_bucket[5m]))) > 0.2
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: >-
        one of a hundred writes to the log of {{ $labels.instance }} takes {{ $value |
        humanizeDuration }}
      description: Every write waits for it. Near half a second leaders lose their leases.
      runbook_url: operate/runbooks/slow-disk.html
  - alert: YadkvDiskHangs
    expr: yadkv_store_disk_hung_seconds > 10
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: >-
        a write to the log of {{ $labels.instance }} has been waiting for {{ $value |
        humanizeDuration }}
      description: >-
        The store leads nothing and its replicas fall behind. Their regions cannot lose
        another one.
      runbook_url: operate/runbooks/disk-hangs.html
  - alert: YadkvApplyBehind
    expr: min_over_time(yadkv_store_apply_queue_left_regions[5m]) > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} applies less than is written, in {{ $value }} regions or more"
      description: >-
        Committed entries wait in the log because the memory for those that wait is
        used up. Writes are answered late, reads of followers too.
      runbook_url: operate/runbooks/apply-behind.html
  - alert: YadkvEngineStalled
    expr: >-
      rate(yadkv_store_engine_stall_seconds_total[5m]) > 0.1 or
      min_over_time(yadkv_store_engine_writes_stopped[5m]) == 1
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: RocksDB on {{ $labels.instance }} holds writes up
      description: Flushes or compactions are slower than the writes. Apply falls behind.
      runbook_url: operate/runbooks/engine-stalled.html
  - alert: YadkvRequestErrors
    expr: >-
      sum by (job, instance)
      (rate(yadkv_store_request_errors_total{kind=~"server_is_busy|disk_full|other"}[5m])) > 0.01 * sum by (job, instance)
      (rate(yadkv_store_request_seconds_count[5m]))
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} refuses {{ $value | humanize }} requests a second"
      description: >-
        More than one of a hundred, because it is overloaded, its disk is full, or
        something is wrong. Routes that are stale are not counted.
      runbook_url: operate/runbooks/request-errors.html
  - alert: YadkvRequestsSlow
    expr: >-
      histogram_quantile(0.99, sum by (job, instance, le)
      (rate(yadkv_store_request_seconds_bucket{call=~"RawGet|RawPut|RawDelete|RawGetKeyTtl|RawCompareAndSwap"}[5m]))) > 0.5
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: >-
        one of a hundred requests to {{ $labels.instance }} takes {{ $value |
        humanizeDuration }}
      description: Of those for one key, from arrival to answer.
      runbook_url: operate/runbooks/requests-slow.html
  - alert: YadkvDroppedMessages
    expr: >-
      sum by (job, instance)
      (rate(yadkv_store_raft_dropped_messages_total{reason=~"no room before the worker|too many (bytes|messages) wait for the store"}[5m])) > 1
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} drops {{ $value | humanize }} Raft messages a second"
      description: >-
        There is no room for them before a worker, or before another store that takes
        them too slowly. They are sent again; replicas lag.
      runbook_url: operate/runbooks/dropped-messages.html
