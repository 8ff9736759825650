//! How each injected bug is found.
//!
//! A row has the bug's name, its pinned seed, the seeds that are searched, and the symptoms, of
//! which the failure must contain one. `UPDATE_GOLDENFILES=1` rewrites the pins in this file.

use crate::search::*;

/// The symptoms of a store that loses acknowledged writes.
const LOST_WRITE: [&str; 7] = [
    "not linearizable",
    "applies a different entry",
    "panic",
    "two leaders",
    "cannot open",
    "do not converge",
    "finds a difference",
];

/// The symptoms of a stale raw or transactional read. If a transfer writes back what it has read,
/// the lost update is reported first.
const STALE_READ: [&str; 3] = ["not linearizable", "wrote it at", "was written"];

/// The symptoms of a read that does not match its snapshot.
const TORN_READ: [&str; 5] = [
    "although",
    "finds",
    "no order",
    "lost update",
    "was written",
];

/// The symptoms of a transaction that committed partly, or was rolled back after its
/// acknowledgement.
const PARTIAL_COMMIT: [&str; 8] = [
    "although",
    "finds",
    "no order",
    "lost update",
    "was written",
    "counted",
    "whose outcome is",
    "cannot be",
];

/// The symptoms of a timestamp that is closed or resolved too early, or of a change that is dropped.
const SKIPPED_CHANGE: [&str; 4] = [
    "closed timestamp",
    "below a checkpoint",
    "misses the change",
    "a stale read",
];

/// The symptom of a restore to a time that the repository should not have advertised.
const WRONG_RESTORE: [&str; 1] = ["differs from the model"];

/// Declares a test for each row.
macro_rules! table {
    ($($name:ident: $pin:literal, $seeds:ident, $symptoms:expr;)*) => {
        pub(crate) const ROWS: &[Row] = &[$(Row {
            name: stringify!($name),
            pin: $pin,
            seeds: $seeds,
            symptoms: &$symptoms,
        },)*];

        $(#[test]
        fn $name() {
            row(stringify!($name)).check();
        })*
    };
}

pub(crate) fn row(name: &str) -> &'static Row {
    let found = ROWS.iter().find(|row| row.name == name);
    found.unwrap_or_else(|| panic!("{name} has no row"))
}

table! {
    fsync_skipped: 0, ANY, LOST_WRITE;
    sync_counts_for_later: 0, FIRST_SEEDS, ["before it is durable"];
    sync_counts_for_younger: 0, FIRST_SEEDS, ["before it is durable"];
    round_overtakes: 0, FIRST_SEEDS, ["before it is durable"];
    clock_before_engine: 10, ANY, STALE_READ;
    engine_before_delegate: 0, ANY, STALE_READ;
    restarted_voter_votes: 14, ANY, ["two lease holders", "not linearizable", "timestamp"];
    lease_kept_after_transfer: 6, ANY, ["two lease holders", "not linearizable"];
    vote_before_hard_state: 31, ANY, ["two leaders", "applies a different entry", "two lease holders", "although it was committed"];
    unknown_size_reported: 12, ANY, ["it has"];
    hibernates_with_pending_ttl: 6, ANY, ["had a TTL"];
    // In an idle phase the bug shows differently, as an isolated leader that does not step down.
    liveness_renews_lease: 1, BUSY, ["two lease holders", "not linearizable"];
    dead_store_wakes_all: 6, IDLE, ["and that wakes"];
    hibernation_needs_all_stores: 6, IDLE, ["never hibernate"];
    hibernates_without_quorum: 6, IDLE, ["leads region"];
    restart_unnoticed: 6, IDLE, ["followers wait for it"];
    moves_uncounted: 0, ANY, ["wrong scheduler counts"];
    lost_replicas_isolate: 4, ANY, ["is drained", "do not converge"];
    learners_stop_balancing: 6, FLEET, ["the balance of data is"];
    rules_forget_voters: 173, RULES, ["violates its rule on"];
    // A read at a timestamp that has gone back misses the client's own last write.
    tso_bound_read_too_early: 9, ANY, ["timestamp", "was written last"];
    lease_renewed_during_split: 5, ANY, ["two lease holders", "not linearizable"];
    epoch_unchecked_at_apply: 5, ANY, [
        "not linearizable", "do not converge", "finds a difference", "panic",
        "although it was committed at",
    ];
    split_not_synced: 51, ANY, [
        "not linearizable", "two leaders", "applies a different entry", "do not converge",
        "finds a difference", "panic", "cannot open", "two lease holders",
    ];
    log_truncated_before_flush: 0, ANY, ["cannot open"];
    log_kept_on_resume: 10, ANY, ["cannot open"];
    reset_not_synced: 1, FIRST_SEEDS, ["before it is durable"];
    snapshot_ahead_of_data: 1, ANY, [
        "although it was",
        "wrote it at", "do not converge", "finds a difference", "not linearizable", "panic",
        "two lease holders",
    ];
    old_data_kept: 2, ANY, ["do not converge", "finds a difference", "not linearizable"];
    // A replica that was destroyed because of stale membership may receive entries to apply.
    conf_ver_not_raised: 0, ANY, [
        "do not converge", "finds a difference", "not linearizable", "panic", "map",
        "not open for apply",
    ];
    lease_kept_by_merge: 3, ANY, ["two lease holders", "not linearizable"];
    merge_not_synced: 4, ANY, [
        "cannot open", "do not converge", "finds a difference", "not linearizable",
    ];
    rollback_without_proof: 3, ANY, [
        "two lease holders", "do not converge", "finds a difference", "not linearizable",
        "apply fails",
    ];
    check_not_paused: 0, ANY, ["finds a difference"];
    corrupt_file_discarded_early: 1, ANY, ["not linearizable", "do not converge", "finds a difference"];
    corruption_read_as_missing: 1, ANY, ["not linearizable"];
    row_cache_bypassed: 0, ANY, ["not linearizable", "wrote it at", "was written", "had locked all keys"];
    gap_serves_old_snapshot: 0, SLOW_SCANS, ["misses the marker", "wrote it at", "in total"];
    pd_log_truncated_before_sync: 0, ANY, ["cannot open"];
    pd_old_state_kept: 9, ANY, ["has a different state", "cannot open", "do not converge"];
    pd_log_kept_on_resume: 9, ANY, ["cannot open"];
    pd_lost_member_counts: 10, ANY, [
        "has a different state", "timestamp", "two leaders", "cannot open", "do not converge",
        "not linearizable", "panic", "map",
    ];
    latch_freed_early: 0, ANY, ["lost update", "finds", "although", "was written", "latches are held"];
    repeated_prewrite_locks: 1, ANY, PARTIAL_COMMIT;
    rollback_record_omitted: 1, ANY, PARTIAL_COMMIT;
    commit_below_minimum: 7, ANY, PARTIAL_COMMIT;
    max_ts_raised_late: 0, ANY, TORN_READ;
    memory_locks_ignored: 0, ANY, TORN_READ;
    memory_locks_dropped_early: 0, ANY, TORN_READ;
    max_ts_not_synced: 22, ANY, TORN_READ;
    async_primary_rolled_back: 0, ANY, PARTIAL_COMMIT;
    evaluation_kept_over_terms: 235, REPLICA_READS, PARTIAL_COMMIT;
    version_before_lock: 0, ANY, TORN_READ;
    secondary_not_rolled_back: 16, ANY, PARTIAL_COMMIT;
    stale_lock_decides: 1, CLIENT_GO, PARTIAL_COMMIT;
    max_ts_kept_over_merge: 59, REPLICA_READS, ["although it was read"];
    waiter_not_woken: 2, ANY, ["which is unlocked there"];
    old_start_accepted: 0, LATE_COMMIT, ["lost update"];
    relock_accepted: 1, RELOCK, ["lost update"];
    copy_executed: 1, ANY, ["not linearizable"];
    receipt_gap_ignored: 0, COPY_AFTER_RESTART, ["a second effect"];
    copy_overtakes_apply: 2, COPY_BEFORE_APPLY, ["a second effect"];
    outcome_only_read: 0, UNDETERMINED, ["the outcome of"];
    locked_key_reads_snapshot: 0, MODEL, ["the model has"];
    late_lock_validates: 0, SKEWED_WRITES, ["no order", "lost update"];
    validates_found_keys_only: 0, ROTA, ["doctors are on call"];
    pushed_without_validation: 0, PUSHED_AFTER_VALIDATION, ["that it has read has changed"];
    validation_keeps_pushed: 0, PUSHED_WRITER_COMMITS, ["that it has read has changed"];
    lost_prewrite_not_rolled_back: 0, LOST_PREWRITE, ["a transaction that has failed"];
    never_escalates: 0, HOT_KEYS, ["starves"];
    locked_reads_mix_snapshots: 0, HOT_KEYS, ["lost update"];
    woken_read_skips_lock: 0, HOT_KEYS, ["lost update", "counted together differ"];
    group_ignores_overlay: 0, HOT_KEYS, ["although it was", "lost update", "wrong version", "which is unlocked there"];
    group_answers_early: 4, HOT_KEYS, ["lost update", "wrong version"];
    group_keeps_last_memory_lock: 0, HOT_KEYS, ["lost update", "wrong version"];
    blind_counts_up: 0, BLIND_ABOVE_PD, ["is below the acknowledged commit"];
    blind_timestamp_before_lock: 0, HOT_KEYS, ["wrong version", "starves"];
    reader_marked_blind: 0, HOT_KEYS, ["lost update"];
    blind_skips_status: 1, HOT_KEYS, ["although it was", "wrong version"];
    blind_conflict_trusted: 0, BLIND_CONFLICT, ["after it has reported a conflict"];
    blind_waiver_unbounded: 0, BLIND_UNDETERMINED, ["overwrites one that began after"];
    counter_ignores_value: 0, SERVICE, ["the counter of"];
    expiry_ignored: 0, SERVICE, ["disagrees with the key's expiry", "renewed after its expiry"];
    expiry_not_validated: 0, SERVICE, ["renewed after its expiry"];
    skipping_scan_locks_nothing: 0, SERVICE, ["two consumers hold the same job"];
    lease_taken_early: 0, SERVICE, ["two clients hold the lease"];
    fence_not_validated: 0, SERVICE, ["commits after a takeover"];
    read_below_safe_point: 8, ANY, TORN_READ;
    read_only_result_unconfirmed: 59, REPLICA_READS, ["although it was deleted", "learns that a key exists"];
    resolved_one_page: 11, REPLICA_READS, ["although all its locks"];
    gc_without_latch: 29, ANY, PARTIAL_COMMIT;
    cleanup_of_async_primary: 2, ANY, PARTIAL_COMMIT;
    resolver_trusted: 5, ANY, PARTIAL_COMMIT;
    pessimistic_lock_decides: 13, CLIENT_GO, ["although"];
    async_commit_decided_early: 1, CLIENT_GO, ["although"];
    status_keeps_max_ts: 9, CLIENT_GO, ["had passed its lock"];
    wait_outlives_hibernation: 30, FIRST_IDLE, ["unanswered"];
    upload_unconfirmed: 11, BACKUP, ["is missing"];
    manifest_overwritten: 3, BACKUP, ["is not in the catalog"];
    pins_ignored: 2, BACKUP, ["the restore fails"];
    ingest_ignores_fence: 1, BACKUP, ["overwrites a later write"];
    ttl_extended: 0, BACKUP, ["expiry"];
    ingest_stops_clock: 2, BACKUP, ["has not expired"];
    timestamp_before_fence: 0, BACKUP, ["snapshot has changed"];
    cluster_unchecked: 0, BACKUP, ["another cluster"];
    barrier_omitted: 2, BACKUP, ["too old"];
    reads_ignore_fence: 0, BACKUP, ["during the restore"];
    export_rereads_engine: 0, BACKUP, ["at the backup's timestamp"];
    recovery_drops_log_tail: 1, RECOVERY, ["which a survivor held"];
    survivor_not_clipped: 0, RECOVERY, ["overlap"];
    lost_store_accepted: 0, RECOVERY, ["lost stores have returned"];
    old_generation_serves: 2, RECOVERY, ["old PD"];
    ceiling_ignored: 8, RECOVERY, ["does not follow"];
    last_copy_destroyed: 2, MISTAKES, ["which a survivor held"];
    pd_rollback_unnoticed: 1, MISTAKES, ["reuses the id", "does not follow", "PD reports its rollback"];
    unconfirmed_pd_serves: 2, MISTAKES, ["the old PD issues a timestamp", "reuses the id", "does not follow"];
    pause_unnoticed: 3, MISTAKES, ["is stale", "two lease holders"];
    outdated_store_serves: 4, MISTAKES, ["a different entry", "serves from its old directory"];
    // The last symptom is a stale row in the snapshot of a watch.
    closed_without_quorum: 1000017, WATCHES, [
        "closed timestamp", "below a checkpoint", "misses the change", "a stale read",
        "was never committed",
    ];
    vote_without_floor: 0, CRASH_WITHOUT_PD, ["closed timestamp"];
    floor_not_synced: 73, POWER_LOSS_WITHOUT_PD, ["closed timestamp"];
    closing_ignores_memory_locks: 1000000, WATCHES, SKIPPED_CHANGE;
    closes_during_merge: 1, MERGE_ON_ONE_STORE, ["closed timestamp"];
    closed_before_applied: 1000000, WATCHES, SKIPPED_CHANGE;
    stale_read_unchecked: 1000000, WATCHES, ["a stale read"];
    checkpoint_overtakes: 1000002, WATCHES, SKIPPED_CHANGE;
    scan_misses_live_changes: 1000000, WATCHES, SKIPPED_CHANGE;
    moved_version_is_change: 1000000, WATCHES, ["out of order", "previous value"];
    failed_swap_is_change: 1000000, WATCHES, ["apply publishes", "same timestamp"];
    merge_drops_changes: 1000003, WATCHES, ["apply publishes", "misses the change"];
    history_loss_unchecked: 1000003, WATCHES, ["misses the change", "wrong previous value"];
    history_not_sent: 1000002, WATCHES, SKIPPED_CHANGE;
    snapshot_keeps_spans: 1000004, WATCHES, SKIPPED_CHANGE;
    new_leader_stops_recording: 1000016, WATCHES, ["history must exist"];
    stamp_per_entry: 1000000, WATCHES, ["same timestamp"];
    locks_ignored_by_resolved: 1000000, WATCHES, SKIPPED_CHANGE;
    overflow_drops_silently: 1000000, WATCHES, SKIPPED_CHANGE;
    resume_skips_first_timestamp: 1000000, WATCHES, SKIPPED_CHANGE;
    catch_up_resolves_early: 1000000, CACHES, ["the cache has"];
    reset_of_one_span: 1000011, CACHES, ["the cache has"];
    snapshot_starts_over: 1000000, CACHES, ["reaches no checkpoint"];
    hole_ignored: 3, POINT_IN_TIME, WRONG_RESTORE;
    interval_unresolved: 0, POINT_IN_TIME, WRONG_RESTORE;
    too_old_ignored: 3, POINT_IN_TIME, WRONG_RESTORE;
    base_backdated: 1, POINT_IN_TIME, WRONG_RESTORE;
    range_delete_skipped: 1, POINT_IN_TIME, WRONG_RESTORE;
    merge_drops_versions: 1, POINT_IN_TIME, WRONG_RESTORE;
    parent_pruned: 2, POINT_IN_TIME, ["is not in the catalog", "is advertised but unreadable"];
    garbage_ignores_pins: 3, POINT_IN_TIME, ["do not catch up", "the restore fails", "is advertised but unreadable"];
    ingest_limit_too_low: 2, OPERATOR, ["the restore fails after deleting keys"];
    oldest_time_for_all: 1, OPERATOR, ["but the later time"];
    schedule_keep_ignored: 0, OPERATOR, ["was pruned although"];
    prune_trusts_newest: 51, OPERATOR, ["the newest intact time"];
    status_shared_by_timestamp: 1, TENANTS, ["although"];
    orphan_lock_kept: 0, TENANTS, ["GC does not advance"];
    foreign_region_named: 0, TENANTS, ["apart"];
    deadline_ignored: 1, OVERLOAD, ["callers who have gone"];
    etcd_batch_unconfirmed: 0, DEPOSED_LEADER, ["not linearizable"];
    etcd_barrier_joined: 5, ETCD, ["not linearizable"];
    etcd_cleans_out_of_order: 0, ETCD, ["differs from the model", "cannot follow", "the log is corrupt"];
    // A put's lease is part of its row's key, so its value cannot be found either.
    etcd_load_needs_grant: 0, ETCD, ["differs from the model", "is missing", "the cleaner leaves"];
    etcd_missing_value_served: 0, MISSING_VALUE, ["hides a missing value"];
    etcd_progress_overtakes: 0, ETCD, ["overtakes"];
}
