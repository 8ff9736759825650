//! Commands that meet on one key: groups, blind writes and brief waits.

use super::{key, mutation, response, ts};
use crate::harness::{Cluster, ResponseSlot};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::region::records;
use yadkv_storage_core::request::responder::{Kind, Responder};

/// The timestamps of a test, which all lie in the present millisecond.
fn at(logical: u64) -> u64 {
    ts(0) + logical
}

impl Cluster {
    /// A cluster whose stores know PD's time, so that they can tell a young lock.
    fn with_clock() -> Self {
        let cluster = Self::of_two_regions();
        for store in cluster.stores.values() {
            let tso = &store.running.as_ref().unwrap().dispatcher.tso;
            tso.update(Ts(ts(0)), cluster.now.moment);
        }
        cluster
    }

    /// Submits a request to the first region without running the cluster.
    fn queue(&mut self, request: impl Into<StoreRequest>) -> ResponseSlot {
        self.submit(self.leader(1).unwrap(), request.into())
    }

    fn applied_index(&self) -> u64 {
        let kv = &self.stores[&self.leader(1).unwrap()].kv;
        records::load_apply_state(kv, RegionId(1))
            .unwrap()
            .unwrap()
            .index
            .0
    }

    fn one_phase(&self, start_ts: u64) -> PrewriteRequest {
        PrewriteRequest {
            mutations: vec![Mutation {
                value: start_ts.to_string().into(),
                ..mutation(Op::Put, "a")
            }],
            try_one_pc: true,
            max_commit_ts: u64::MAX,
            ..self.prewrite_request(start_ts, "a", "a")
        }
    }

    fn blind(&self, start_ts: u64) -> PrewriteRequest {
        PrewriteRequest {
            overwrites_until: ts(1000),
            ..self.one_phase(start_ts)
        }
    }

    fn waiting_lock(&self, start_ts: u64) -> PessimisticLockRequest {
        PessimisticLockRequest {
            wait_timeout: 1000,
            wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock as i32,
            ..self.lock_request(start_ts, "a", "a")
        }
    }

    fn read(&mut self, version: u64) -> ResponseSlot {
        self.send(GetRequest {
            context: self.route("a"),
            key: key("a"),
            version,
            ..Default::default()
        })
    }

    /// Answers the only group that waits for PD.
    fn issue(&mut self, last: Option<u64>) {
        assert_eq!(self.awaiting_pd.len(), 1);
        self.awaiting_pd.remove(0).resume(last.map(Ts));
        self.settle();
    }
}

/// Returns the commit timestamp of a 1PC, or `None` after a write conflict.
fn committed(pending: &ResponseSlot) -> Option<u64> {
    let done: PrewriteResponse = response(pending);
    assert_eq!(done.region_error, None);
    match done.errors.first() {
        None => Some(done.one_pc_commit_ts),
        Some(error) => {
            assert!(error.conflict.is_some(), "{error:?}");
            None
        }
    }
}

#[test]
fn the_waiters_of_a_latch_share_one_entry_and_see_each_other() {
    let mut cluster = Cluster::with_clock();
    let before = cluster.applied_index();
    let pending = [10, 20, 15, 30].map(|start| cluster.queue(cluster.one_phase(at(start))));
    cluster.settle();
    let expected = [Some(at(11)), Some(at(21)), None, Some(at(31))];
    assert_eq!(pending.each_ref().map(committed), expected);
    assert_eq!(
        cluster.applied_index() - before,
        2,
        "the holder, and all its waiters"
    );
    assert_eq!(cluster.get("a", at(25)).value, at(20).to_string());
}

#[test]
fn every_member_gets_the_error_of_a_group_that_is_overwritten() {
    let mut cluster = Cluster::with_clock();
    let leader = cluster.leader(1).unwrap();
    let first = cluster.queue(cluster.one_phase(at(10)));
    let members = [20, 15].map(|start| cluster.queue(cluster.one_phase(at(start))));
    while first.take().is_none() {
        cluster.exchange();
    }
    cluster.partitioned.insert(leader);
    while cluster.leader(1).is_none_or(|now| now == leader) {
        cluster.tick();
    }
    assert!(members.iter().all(|member| member.take().is_none()));
    cluster.partitioned.clear();
    cluster.ticks(10);
    for member in &members {
        let error = response::<PrewriteResponse>(member).region_error.unwrap();
        assert!(error.not_leader.is_some(), "{error:?}");
    }
}

#[test]
fn a_command_that_is_too_large_fails_alone() {
    let mut cluster = Cluster::with_clock();
    let mut large = cluster.one_phase(at(50));
    large.mutations[0].value = vec![0; 9 << 20].into();
    let requests = [
        cluster.one_phase(at(10)),
        cluster.one_phase(at(20)),
        large,
        cluster.one_phase(at(40)),
    ];
    let pending = requests.map(|request| cluster.queue(request));
    cluster.settle();
    let error = response::<PrewriteResponse>(&pending[2])
        .region_error
        .unwrap();
    assert!(error.raft_entry_too_large.is_some(), "{error:?}");
    assert_eq!(
        [&pending[1], &pending[3]].map(committed),
        [Some(at(21)), Some(at(41))]
    );
}

#[test]
fn a_rollback_of_too_many_keys_is_refused_before_it_takes_its_latches() {
    let mut cluster = Cluster::with_clock();
    let request = BatchRollbackRequest {
        context: cluster.one_phase(at(10)).context,
        keys: vec![cluster.one_phase(at(10)).primary_lock; 600_000],
        start_version: at(10),
        ..Default::default()
    };
    // Nothing has run that is queued for evaluation.
    let refused: BatchRollbackResponse = response(&cluster.queue(request));
    assert!(refused.region_error.unwrap().raft_entry_too_large.is_some());
}

#[test]
fn a_commit_hands_its_lock_to_the_oldest_waiter_in_the_same_entry() {
    let mut cluster = Cluster::with_clock();
    cluster.prewrite(cluster.prewrite_request(at(10), "a", "a"));
    let [younger, older] = [30, 20].map(|start| cluster.send(cluster.waiting_lock(at(start))));
    let before = cluster.applied_index();
    cluster.commit(at(10), at(40), &["a"]);
    let granted: PessimisticLockResponse = response(&older);
    assert_eq!(granted.results[0].locked_with_conflict_ts, at(40));
    assert_eq!(
        (cluster.applied_index() - before, younger.take()),
        (1, None)
    );
}

#[test]
fn blind_writes_commit_in_turn_within_a_block_from_pd() {
    let mut cluster = Cluster::with_clock();
    let pending = [12, 11, 10, 11, 9].map(|start| cluster.queue(cluster.blind(at(start))));
    cluster.settle();
    let reader = cluster.read(at(50));
    assert_eq!((pending[1].take(), reader.take()), (None, None));
    cluster.issue(Some(at(14)));
    // The fourth request repeats the second. The fifth asks for a block of its own, which does not reach its timestamp.
    cluster.issue(Some(at(14)));
    let expected = [Some(at(13)), Some(at(14)), Some(at(15)), Some(at(14)), None];
    assert_eq!(pending.each_ref().map(committed), expected);
    assert_eq!(response::<GetResponse>(&reader).value, at(10).to_string());
}

#[test]
fn a_blind_write_conflicts_without_pd_and_after_its_waiver() {
    let mut cluster = Cluster::with_clock();
    assert_eq!(
        committed(&cluster.send(cluster.blind(at(20)))),
        Some(at(21))
    );
    let without_pd = cluster.send(cluster.blind(at(10)));
    cluster.issue(None);
    let late = cluster.send(PrewriteRequest {
        overwrites_until: at(20),
        ..cluster.blind(at(11))
    });
    assert_eq!([&without_pd, &late].map(committed), [None, None]);
}

#[test]
fn only_a_small_one_phase_commit_of_puts_and_deletes_can_be_blind() {
    let mut cluster = Cluster::with_clock();
    let changes: [fn(&mut PrewriteRequest); 4] = [
        |request| request.try_one_pc = false,
        |request| request.for_update_ts = request.start_version,
        |request| request.mutations[0].op = Op::Insert as i32,
        |request| {
            request
                .mutations
                .extend((0..256).map(|number| mutation(Op::Del, &format!("b{number}"))))
        },
    ];
    for change in changes {
        let mut request = cluster.blind(at(10));
        change(&mut request);
        let done: PrewriteResponse = cluster.ask(request);
        assert!(
            done.errors[0].abort.starts_with("overwrites_until needs"),
            "{done:?}"
        );
    }
}

#[test]
fn a_read_waits_for_the_commit_of_a_young_lock() {
    let mut cluster = Cluster::with_clock();
    cluster.prewrite(cluster.prewrite_request(at(10), "a", "a"));
    let reader = cluster.read(at(30));
    assert_eq!(reader.take(), None);
    cluster.commit(at(10), at(20), &["a"]);
    assert_eq!(response::<GetResponse>(&reader).value, "new");
}

#[test]
fn a_brief_wait_ends_at_the_next_tick_and_is_not_made_for_an_old_lock() {
    let mut cluster = Cluster::with_clock();
    cluster.prewrite(cluster.prewrite_request(at(10), "a", "a"));
    let reader = cluster.read(at(30));
    let writer = cluster.send(cluster.one_phase(at(30)));
    assert_eq!((reader.take(), writer.take()), (None, None));
    cluster.tick();
    assert!(
        response::<GetResponse>(&reader)
            .error
            .unwrap()
            .locked
            .is_some()
    );
    assert!(
        response::<PrewriteResponse>(&writer).errors[0]
            .locked
            .is_some()
    );
    cluster.ticks(5);
    assert!(cluster.get("a", at(30)).error.unwrap().locked.is_some());
}

#[test]
fn a_prewrite_that_may_hold_other_locks_waits_only_for_an_older_prewrite() {
    let mut cluster = Cluster::with_clock();
    cluster.prewrite(cluster.prewrite_request(at(20), "a", "a"));
    cluster.lock(at(5), "b", "b");
    for (start, name) in [(10, "a"), (30, "b")] {
        let refused: PrewriteResponse =
            cluster.ask(cluster.prewrite_request(at(start), name, name));
        assert!(refused.errors[0].locked.is_some());
    }
    let younger = cluster.send(cluster.prewrite_request(at(30), "a", "a"));
    assert_eq!(younger.take(), None);
    cluster.commit(at(20), at(25), &["a"]);
    assert_eq!(response::<PrewriteResponse>(&younger).errors, []);
}

#[test]
fn an_optimistic_loser_learns_of_its_conflict_although_the_key_is_locked_again() {
    let mut cluster = Cluster::with_clock();
    cluster.prewrite(cluster.one_phase(at(20)));
    cluster.lock(at(30), "a", "a");
    assert_eq!(committed(&cluster.send(cluster.one_phase(at(10)))), None);
}

#[test]
fn a_blind_write_that_has_waited_for_a_new_leader_is_sent_again_instead_of_conflicting() {
    let mut cluster = Cluster::with_clock();
    cluster.prewrite(cluster.one_phase(at(20)));
    let old_leader = cluster.leader(1).unwrap();
    cluster.crash(old_leader);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    // A command that the Raft worker has held back does not pass the dispatcher's sync of `max_ts`.
    let pending = ResponseSlot::default();
    let slot = pending.0.clone();
    let reply = Box::new(move |response| *slot.lock().unwrap() = Some(response));
    let task = ReadTask {
        request: cluster.blind(at(10)).into(),
        responder: Responder::new(Kind::KvPrewrite, reply),
        arrived: cluster.now.moment,
    };
    cluster.input(cluster.leader(1).unwrap(), Input::Read(task));
    cluster.ticks(2);
    let error = response::<PrewriteResponse>(&pending).region_error.unwrap();
    assert!(error.max_timestamp_not_synced.is_some(), "{error:?}");
}
