# Unit tests of rules.yml: `promtool test rules deploy/prometheus/rules_test.yml`, a part of `make test`.
# Each case has a broken and a healthy server or cluster. The alert must fire on time, and only for
# the broken one.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - name: an unreachable server
    interval: 1m
    input_series:
      - series: 'up{job="yadkv-store", instance="broken"}'
        values: "1x4 0x10 1x5"
      - series: 'up{job="yadkv-pd", instance="fine"}'
        values: "1x20"
      - series: 'up{job="unrelated", instance="other"}'
        values: "0x20"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvTargetDown", alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvTargetDown", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
      - expr: count by (instance) (ALERTS{alertname="YadkvTargetDown", alertstate="firing"})
        eval_time: 16m
        exp_samples: []
    alert_rule_test:
      - alertname: YadkvTargetDown
        eval_time: 8m
        exp_alerts:
          - exp_labels:
              severity: warning
              job: yadkv-store
              instance: broken
            exp_annotations:
              summary: broken (yadkv-store) cannot be scraped
              description: The process is down, unreachable or overloaded, so its other alerts cannot fire.
              runbook_url: operate/runbooks/target-down.html
  - name: a restart loop
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="yadkv-store", instance="broken"}'
        values: "100x5 200x5 300x5 400x100"
      - series: 'process_start_time_seconds{job="yadkv-store", instance="fine"}'
        values: "100x50 200x70"
      - series: 'process_start_time_seconds{job="unrelated", instance="other"}'
        values: "1x5 2x5 3x5 4x5 5x100"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvRestarts", alertstate="firing"})
        eval_time: 18m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvRestarts", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
      - expr: count by (instance) (ALERTS{alertname="YadkvRestarts", alertstate="firing"})
        eval_time: 80m
        exp_samples: []
  - name: a store above its memory budget
    interval: 1m
    input_series:
      - series: 'process_resident_memory_bytes{job="yadkv-store", instance="broken"}'
        values: "1000e6x4 1900e6x30"
      - series: 'yadkv_store_memory_limit_bytes{job="yadkv-store", instance="broken", budget="block_cache"}'
        values: "600e6x30"
      - series: 'yadkv_store_memory_limit_bytes{job="yadkv-store", instance="broken", budget="memtables"}'
        values: "400e6x30"
      - series: 'process_resident_memory_bytes{job="yadkv-store", instance="fine"}'
        values: "1700e6x30"
      - series: 'yadkv_store_memory_limit_bytes{job="yadkv-store", instance="fine", budget="block_cache"}'
        values: "600e6x30"
      - series: 'yadkv_store_memory_limit_bytes{job="yadkv-store", instance="fine", budget="memtables"}'
        values: "400e6x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvResidentMemory", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvResidentMemory", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: placement drivers without leader and with two
    interval: 1m
    input_series:
      - series: 'yadkv_pd_leads{job="none", instance="0"}'
        values: "1x4 0x10"
      - series: 'yadkv_pd_leads{job="none", instance="1"}'
        values: "0x14"
      - series: 'yadkv_pd_leads{job="none", instance="2"}'
        values: "0x14"
      - series: 'yadkv_pd_leads{job="two", instance="0"}'
        values: "1x20"
      - series: 'yadkv_pd_leads{job="two", instance="1"}'
        values: "0x4 1x16"
      - series: 'yadkv_pd_leads{job="two", instance="2"}'
        values: "0x20"
      - series: 'yadkv_pd_leads{job="fine", instance="0"}'
        values: "1x4 0x16"
      - series: 'yadkv_pd_leads{job="fine", instance="1"}'
        values: "0x4 1x16"
      - series: 'yadkv_pd_leads{job="fine", instance="2"}'
        values: "0x20"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvPdLeader", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvPdLeader", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{job="none"}'
            value: 1
          - labels: '{job="two"}'
            value: 1
  - name: a store that is gone
    interval: 1m
    input_series:
      - series: 'yadkv_pd_stores{job="broken", instance="0", state="Up"}'
        values: "3x4 2x20"
      - series: 'yadkv_pd_stores{job="broken", instance="0", state="Disconnected"}'
        values: "0x4 1x20"
      - series: 'yadkv_pd_stores{job="broken", instance="0", state="Down"}'
        values: "0x30"
      - series: 'yadkv_pd_stores{job="fine", instance="0", state="Up"}'
        values: "3x30"
      - series: 'yadkv_pd_stores{job="fine", instance="0", state="Disconnected"}'
        values: "0x4 1x1 0x20"
      - series: 'yadkv_pd_stores{job="fine", instance="0", state="Tombstone"}'
        values: "1x30"
    promql_expr_test:
      - expr: count by (job, state) (ALERTS{alertname="YadkvStoreDown", alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count by (job, state) (ALERTS{alertname="YadkvStoreDown", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{job="broken", state="Disconnected"}'
            value: 1
  - name: regions without leader
    interval: 1m
    input_series:
      - series: 'yadkv_pd_regions{job="broken", instance="0", state="without_leader"}'
        values: "0x4 2x20"
      - series: 'yadkv_pd_regions{job="broken", instance="0", state="all"}'
        values: "9x30"
      - series: 'yadkv_pd_regions{job="fine", instance="0", state="without_leader"}'
        values: "9x2 0x20"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvRegionsWithoutLeader", alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvRegionsWithoutLeader", alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: regions that are not repaired
    interval: 1m
    input_series:
      - series: 'yadkv_pd_regions{job="broken", instance="0", state="with_down_peer"}'
        values: "0x4 2x100"
      - series: 'yadkv_pd_regions{job="broken", instance="0", state="with_missing_peer"}'
        values: "0x100"
      - series: 'yadkv_pd_regions{job="broken", instance="0", state="all"}'
        values: "9x100"
      - series: 'yadkv_pd_regions{job="fine", instance="0", state="with_lagging_peer"}'
        values: "0x4 3x30 0x70"
    promql_expr_test:
      - expr: count by (job, state) (ALERTS{alertname="YadkvRegionsNotMended", alertstate="firing"})
        eval_time: 60m
        exp_samples: []
      - expr: count by (job, state) (ALERTS{alertname="YadkvRegionsNotMended", alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - labels: '{job="broken", state="with_down_peer"}'
            value: 1
  - name: regions that no store can take, and ones that wait for a restart
    interval: 1m
    input_series:
      - series: 'yadkv_pd_stuck_regions{job="broken", instance="0"}'
        values: "0x4 7x40"
      - series: 'yadkv_pd_stuck_regions{job="broken", instance="1"}'
        values: "0x44"
      - series: 'yadkv_pd_stuck_regions{job="fine", instance="0"}'
        values: "0x4 7x7 0x30"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvRegionsStuck", alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvRegionsStuck", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: a stalled and a healthy GC safe point
    interval: 1m
    input_series:
      - series: 'yadkv_pd_safe_point_age_seconds{job="broken", instance="0"}'
        values: "14000+60x60"
      - series: 'yadkv_pd_safe_point_age_seconds{job="fine", instance="0"}'
        values: "700x60"
      - series: 'yadkv_pd_safe_point_age_seconds{job="long gc.life", instance="0"}'
        values: "86400x60"
      - series: 'yadkv_pd_gc_blocked{job="long gc.life", instance="0"}'
        values: "0x60"
      - series: 'yadkv_pd_gc_blocked{job="broken", instance="0"}'
        values: "1x60"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvOldStatesKept", alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvOldStatesKept", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: a failed backup, and one that waits briefly for its destination
    interval: 1m
    input_series:
      - series: 'yadkv_pd_backup_failing_schedules{job="broken", instance="0"}'
        values: "0x9 1x50"
      - series: 'yadkv_pd_backup_failing_schedules{job="fine", instance="0"}'
        values: "0x12 1 0x40"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvBackupFailed", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvBackupFailed", alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: a backup without a fenced keyspace, and a continuous one during a short import
    interval: 1m
    input_series:
      - series: 'yadkv_pd_backup_omitted_key_spaces{job="broken", instance="0"}'
        values: "0x9 1x50"
      - series: 'yadkv_pd_backup_omitted_key_spaces{job="fine", instance="0"}'
        values: "0x17 1x3 0x40"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvBackupPartial", alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvBackupPartial", alertstate="firing"})
        eval_time: 21m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: an overdue backup, and one that is briefly late
    interval: 1m
    input_series:
      - series: 'yadkv_pd_backup_overdue{job="broken", instance="0"}'
        values: "0x9 1x50"
      - series: 'yadkv_pd_backup_overdue{job="fine", instance="0"}'
        values: "0x17 1x3 0x40"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvBackupOverdue", alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvBackupOverdue", alertstate="firing"})
        eval_time: 21m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: a stalled continuous backup, and one whose coordinator is replaced
    interval: 1m
    input_series:
      - series: 'yadkv_pd_backup_lag_seconds{job="broken", instance="0"}'
        values: "10x9 70+60x50"
      - series: 'yadkv_pd_backup_lag_seconds{job="fine", instance="0"}'
        values: "10x11 70 10x40"
      - series: 'yadkv_pd_backup_lagging{job="broken", instance="0"}'
        values: "0x10 1x50"
      - series: 'yadkv_pd_backup_lagging{job="fine", instance="0"}'
        values: "0x60"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvBackupStalled", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvBackupStalled", alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: a gap of a continuous backup
    interval: 1m
    input_series:
      - series: 'yadkv_pd_backup_recent_gaps{job="broken", instance="0"}'
        values: "0x9 1x50"
      - series: 'yadkv_pd_backup_recent_gaps{job="fine", instance="0"}'
        values: "0x60"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvBackupGap", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvBackupGap", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: a fence of a stopped job, and of one that is resumed
    interval: 1m
    input_series:
      - series: 'yadkv_pd_stalled_fences{job="broken", instance="0"}'
        values: "0x9 1x50"
      - series: 'yadkv_pd_stalled_fences{job="fine", instance="0"}'
        values: "0x17 1x3 0x40"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvRangeFenced", alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvRangeFenced", alertstate="firing"})
        eval_time: 21m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: repeated elections, and a restart of all stores
    interval: 1m
    input_series:
      - series: 'yadkv_store_raft_elections_total{job="broken", instance="0"}'
        values: "0x9 0+6x50"
      - series: 'yadkv_store_peers{job="broken", instance="0", role="leader"}'
        values: "10x60"
      - series: 'yadkv_store_peers{job="broken", instance="0", role="follower"}'
        values: "20x60"
      - series: 'yadkv_store_raft_elections_total{job="fine", instance="0"}'
        values: "0x9 30x50"
      - series: 'yadkv_store_peers{job="fine", instance="0", role="leader"}'
        values: "10x60"
      - series: 'yadkv_store_peers{job="fine", instance="0", role="follower"}'
        values: "20x60"
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="YadkvElections", alertstate="firing"})
        eval_time: 21m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="YadkvElections", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - labels: '{job="broken"}'
            value: 1
  - name: replicas that differ
    interval: 1m
    input_series:
      - series: 'yadkv_store_region_checks_total{job="yadkv-store", instance="broken", found="different"}'
        values: "0x4 1x20"
      - series: 'yadkv_store_region_checks_total{job="yadkv-store", instance="broken", found="same"}'
        values: "0+1x20"
      - series: 'yadkv_store_region_checks_total{job="yadkv-store", instance="fine", found="different"}'
        values: "0x20"
      - series: 'yadkv_store_region_checks_total{job="yadkv-store", instance="fine", found="partial"}'
        values: "0+1x20"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvReplicasDiffer", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvReplicasDiffer", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: corrupt files and halted replicas
    interval: 1m
    input_series:
      - series: 'yadkv_store_damaged_files{job="yadkv-store", instance="file"}'
        values: "0x4 1x10"
      - series: 'yadkv_store_peers{job="yadkv-store", instance="halted", role="halted"}'
        values: "0x4 2x10"
      - series: 'yadkv_store_damaged_files{job="yadkv-store", instance="fine"}'
        values: "0x15"
      - series: 'yadkv_store_peers{job="yadkv-store", instance="fine", role="halted"}'
        values: "0x15"
      - series: 'yadkv_store_peers{job="yadkv-store", instance="fine", role="leader"}'
        values: "7x15"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvDamage", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvDamage", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{instance="file"}'
            value: 1
          - labels: '{instance="halted"}'
            value: 1
  - name: a store that refuses writes
    interval: 1m
    input_series:
      - series: 'yadkv_store_writes_refused{job="yadkv-store", instance="broken"}'
        values: "0x4 1x10"
      - series: 'yadkv_store_writes_refused{job="yadkv-store", instance="fine"}'
        values: "0x15"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvWritesRefused", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvWritesRefused", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: disks that fill up, now and within a day, and one with room
    interval: 1m
    input_series:
      - series: 'yadkv_store_disk_free_bytes{job="yadkv-store", instance="full"}'
        values: "500e9x100 90e9x300"
      - series: 'yadkv_store_disk_size_bytes{job="yadkv-store", instance="full"}'
        values: "1000e9x400"
      - series: 'yadkv_store_disk_free_bytes{job="yadkv-store", instance="soon"}'
        values: "700e9-1e9x400"
      - series: 'yadkv_store_disk_size_bytes{job="yadkv-store", instance="soon"}'
        values: "1000e9x400"
      - series: 'yadkv_store_disk_free_bytes{job="yadkv-store", instance="fine"}'
        values: "490e9-0.1e9x400"
      - series: 'yadkv_store_disk_size_bytes{job="yadkv-store", instance="fine"}'
        values: "1000e9x400"
      - series: 'yadkv_store_disk_free_bytes{job="yadkv-store", instance="half"}'
        values: "900e9-0.5e9x400"
      - series: 'yadkv_store_disk_size_bytes{job="yadkv-store", instance="half"}'
        values: "1000e9x400"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvDiskFillsUp", alertstate="firing"})
        eval_time: 110m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvDiskFillsUp", alertstate="firing"})
        eval_time: 120m
        exp_samples:
          - labels: '{instance="full"}'
            value: 1
      - expr: count by (instance) (ALERTS{alertname="YadkvDiskFillsUp", alertstate="firing"})
        eval_time: 230m
        exp_samples:
          - labels: '{instance="full"}'
            value: 1
          - labels: '{instance="soon"}'
            value: 1
  - name: a slow disk of a store and of a placement driver
    interval: 1m
    input_series:
      - series: 'yadkv_store_raft_log_sync_seconds_bucket{job="yadkv-store", instance="store", le="0.16384"}'
        values: "0+90x60"
      - series: 'yadkv_store_raft_log_sync_seconds_bucket{job="yadkv-store", instance="store", le="0.32768"}'
        values: "0+100x60"
      - series: 'yadkv_store_raft_log_sync_seconds_bucket{job="yadkv-store", instance="store", le="+Inf"}'
        values: "0+100x60"
      - series: 'yadkv_pd_log_write_seconds_bucket{job="yadkv-pd", instance="pd", le="0.16384"}'
        values: "0+90x60"
      - series: 'yadkv_pd_log_write_seconds_bucket{job="yadkv-pd", instance="pd", le="0.32768"}'
        values: "0+100x60"
      - series: 'yadkv_pd_log_write_seconds_bucket{job="yadkv-pd", instance="pd", le="+Inf"}'
        values: "0+100x60"
      - series: 'yadkv_store_raft_log_sync_seconds_bucket{job="yadkv-store", instance="fine", le="0.16384"}'
        values: "0+100x60"
      - series: 'yadkv_store_raft_log_sync_seconds_bucket{job="yadkv-store", instance="fine", le="0.32768"}'
        values: "0+100x60"
      - series: 'yadkv_store_raft_log_sync_seconds_bucket{job="yadkv-store", instance="fine", le="+Inf"}'
        values: "0+100x60"
      - series: 'yadkv_pd_log_write_seconds_bucket{job="yadkv-pd", instance="fine", le="0.16384"}'
        values: "0+100x60"
      - series: 'yadkv_pd_log_write_seconds_bucket{job="yadkv-pd", instance="fine", le="0.32768"}'
        values: "0+100x60"
      - series: 'yadkv_pd_log_write_seconds_bucket{job="yadkv-pd", instance="fine", le="+Inf"}'
        values: "0+100x60"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvSlowDisk", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvSlowDisk", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{instance="store"}'
            value: 1
          - labels: '{instance="pd"}'
            value: 1
  - name: a disk that hangs, and one that stood still for a moment
    interval: 1m
    input_series:
      - series: 'yadkv_store_disk_hung_seconds{job="yadkv-store", instance="broken"}'
        values: "0x4 30+60x10"
      - series: 'yadkv_store_disk_hung_seconds{job="yadkv-store", instance="fine"}'
        values: "0x4 2 3 15 0x10"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvDiskHangs", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvDiskHangs", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: apply that is behind for long, and for a moment
    interval: 1m
    input_series:
      - series: 'yadkv_store_apply_queue_left_regions{job="yadkv-store", instance="broken"}'
        values: "0x4 3x30"
      - series: 'yadkv_store_apply_queue_left_regions{job="yadkv-store", instance="fine"}'
        values: "3x6 0x1 3x6 0x20"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvApplyBehind", alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvApplyBehind", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: RocksDB write stalls
    interval: 1m
    input_series:
      - series: 'yadkv_store_engine_stall_seconds_total{job="yadkv-store", instance="slowed"}'
        values: "0+12x30"
      - series: 'yadkv_store_engine_stall_seconds_total{job="yadkv-store", instance="fine"}'
        values: "0+1x30"
      - series: 'yadkv_store_engine_writes_stopped{job="yadkv-store", instance="stopped"}'
        values: "1x30"
      - series: 'yadkv_store_engine_writes_stopped{job="yadkv-store", instance="fine"}'
        values: "0x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvEngineStalled", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvEngineStalled", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{instance="slowed"}'
            value: 1
          - labels: '{instance="stopped"}'
            value: 1
  - name: overload errors, and routing errors
    interval: 1m
    input_series:
      - series: 'yadkv_store_request_errors_total{job="yadkv-store", instance="broken", kind="server_is_busy"}'
        values: "0+20x30"
      - series: 'yadkv_store_request_seconds_count{job="yadkv-store", instance="broken", call="RawPut"}'
        values: "0+1000x30"
      - series: 'yadkv_store_request_errors_total{job="yadkv-store", instance="routes", kind="not_leader"}'
        values: "0+500x30"
      - series: 'yadkv_store_request_seconds_count{job="yadkv-store", instance="routes", call="RawPut"}'
        values: "0+1000x30"
      - series: 'yadkv_store_request_errors_total{job="yadkv-store", instance="fine", kind="disk_full"}'
        values: "0+1x30"
      - series: 'yadkv_store_request_seconds_count{job="yadkv-store", instance="fine", call="RawPut"}'
        values: "0+1000x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvRequestErrors", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvRequestErrors", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: slow requests for a key, and for many
    interval: 1m
    input_series:
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="broken", call="RawPut", le="0.32768"}'
        values: "0+90x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="broken", call="RawPut", le="0.65536"}'
        values: "0+92x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="broken", call="RawPut", le="1.31072"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="broken", call="RawPut", le="+Inf"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="scans", call="RawScan", le="0.32768"}'
        values: "0+90x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="scans", call="RawScan", le="0.65536"}'
        values: "0+92x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="scans", call="RawScan", le="1.31072"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="scans", call="RawScan", le="+Inf"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="fine", call="RawGet", le="0.32768"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="fine", call="RawGet", le="0.65536"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="fine", call="RawGet", le="1.31072"}'
        values: "0+100x30"
      - series: 'yadkv_store_request_seconds_bucket{job="yadkv-store", instance="fine", call="RawGet", le="+Inf"}'
        values: "0+100x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvRequestsSlow", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvRequestsSlow", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: messages dropped by full queues, and stale messages
    interval: 1m
    input_series:
      - series: 'yadkv_store_raft_dropped_messages_total{job="yadkv-store", instance="worker", reason="no room before the worker"}'
        values: "0+120x30"
      - series: 'yadkv_store_raft_dropped_messages_total{job="yadkv-store", instance="store", reason="too many bytes wait for the store"}'
        values: "0+120x30"
      - series: 'yadkv_store_raft_dropped_messages_total{job="yadkv-store", instance="fine", reason="unknown region"}'
        values: "0+120x30"
      - series: 'yadkv_store_raft_dropped_messages_total{job="yadkv-store", instance="fine", reason="too many messages wait for the store"}'
        values: "0+10x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvDroppedMessages", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvDroppedMessages", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{instance="worker"}'
            value: 1
          - labels: '{instance="store"}'
            value: 1
  - name: a wall clock that stays wrong, and one that was wrong between two scrapes
    interval: 1m
    input_series:
      - series: 'yadkv_pd_clock_offset_seconds{job="yadkv-pd", instance="behind"}'
        values: "0x4 -3600x25"
      - series: 'yadkv_pd_clock_offset_seconds{job="yadkv-pd", instance="fine"}'
        values: "1x30"
      - series: 'yadkv_pd_clock_jumps_total{job="yadkv-pd", instance="jumped"}'
        values: "0x4 2x25"
      - series: 'yadkv_pd_clock_jumps_total{job="yadkv-pd", instance="fine"}'
        values: "0x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvPdClock", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvPdClock", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{instance="behind"}'
            value: 1
          - labels: '{instance="jumped"}'
            value: 1
  - name: certificates that expire soon, and one that is renewed in time
    interval: 1m
    input_series:
      - series: 'yadkv_pd_certificates_expiring{job="yadkv-pd", instance="pd"}'
        values: "0x2 1x10"
      - series: 'yadkv_store_certificates_expiring{job="yadkv-store", instance="store"}'
        values: "0x2 2x10"
      - series: 'yadkv_store_certificates_expiring{job="yadkv-store", instance="renewed"}'
        values: "0x13"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvCertificateExpiring", alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvCertificateExpiring", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{instance="pd"}'
            value: 1
          - labels: '{instance="store"}'
            value: 1
  - name: a watch that stays behind, and one that catches up
    interval: 1m
    input_series:
      - series: 'yadkv_store_watch_lag_seconds{job="yadkv-store", instance="stuck"}'
        values: "0+60x10"
      - series: 'yadkv_store_watch_lag_seconds{job="yadkv-store", instance="fine"}'
        values: "0 0 0 0 300 100 0x4"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvWatchLag", alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvWatchLag", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - labels: '{instance="stuck"}'
            value: 1
  - name: an etcd front without a leader
    interval: 1m
    input_series:
      - series: 'yadkv_etcd_has_leader{job="yadkv-etcd", instance="broken"}'
        values: "1x4 0x10"
      - series: 'yadkv_etcd_has_leader{job="yadkv-etcd", instance="fine"}'
        values: "1x5 0 1x10"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontWithoutLeader", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontWithoutLeader", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: a filling index
    interval: 1m
    input_series:
      - series: 'yadkv_etcd_index_bytes{job="yadkv-etcd", instance="broken"}'
        values: "70x4 90x20"
      - series: 'yadkv_etcd_index_limit_bytes{job="yadkv-etcd", instance="broken"}'
        values: "100x25"
      - series: 'yadkv_etcd_index_bytes{job="yadkv-etcd", instance="fine"}'
        values: "70x25"
      - series: 'yadkv_etcd_index_limit_bytes{job="yadkv-etcd", instance="fine"}'
        values: "100x25"
      - series: 'yadkv_etcd_values_bytes{job="yadkv-etcd", instance="fine"}'
        values: "500x25"
      - series: 'yadkv_etcd_values_limit_bytes{job="yadkv-etcd", instance="fine"}'
        values: "0x25"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontFillsUp", alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontFillsUp", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: values near etcd.storage
    interval: 1m
    input_series:
      - series: 'yadkv_etcd_values_bytes{job="yadkv-etcd", instance="broken"}'
        values: "70x4 90x20"
      - series: 'yadkv_etcd_values_limit_bytes{job="yadkv-etcd", instance="broken"}'
        values: "100x25"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontFillsUp", alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontFillsUp", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: failing calls to a front
    interval: 1m
    input_series:
      - series: 'yadkv_etcd_request_errors_total{job="yadkv-etcd", instance="broken", kind="unavailable"}'
        values: "0+60x30"
      - series: 'yadkv_etcd_request_seconds_count{job="yadkv-etcd", instance="broken", call="Put"}'
        values: "0+600x30"
      - series: 'yadkv_etcd_request_errors_total{job="yadkv-etcd", instance="fine", kind="denied"}'
        values: "0+600x30"
      - series: 'yadkv_etcd_request_errors_total{job="yadkv-etcd", instance="fine", kind="unavailable"}'
        values: "0+6x30"
      - series: 'yadkv_etcd_request_seconds_count{job="yadkv-etcd", instance="fine", call="Put"}'
        values: "0+600x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontErrors", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontErrors", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
  - name: repeated takeovers
    interval: 1m
    input_series:
      - series: 'yadkv_etcd_leader_changes_total{job="yadkv-etcd", instance="broken"}'
        values: "0+2x30"
      - series: 'yadkv_etcd_leader_changes_total{job="yadkv-etcd", instance="fine"}'
        values: "0 1 2 3x27"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontTakeovers", alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="YadkvFrontTakeovers", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{instance="broken"}'
            value: 1
