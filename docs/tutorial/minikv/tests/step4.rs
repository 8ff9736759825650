//! Step 4: routing and moving ranges. Raft makes a group act as one machine, so here it is one.
// FILE OF STEP 4

use crate::support::timeline::{Timeline, seeds, show_request};
use crate::support::{process::Processes, *};
use minikv::api::{Error, Reply, Request};
use minikv::controller::{CONTROLLER, Controller, Move};
use minikv::map::Map;
use minikv::message::NodeId;
use minikv::replica::StateMachine;
use minikv::router::{MAX_REDIRECTS, Router};
use minikv::shard::Shard;
use minikv::table::{Route, Table};
use minikv::transport::Transport;
use std::cell::RefCell;
use std::collections::BTreeMap;

const KEYS: [&str; 7] = ["", "c", "f", "k", "m", "p", "x"];
const GROUPS: [&str; 3] = ["a", "b", "c"];

fn any_range(random: &mut fastrand::Rng) -> String {
    format!(
        "{}..{}",
        random.choice(KEYS).unwrap(),
        random.choice(KEYS).unwrap()
    )
}

/// Returns a move of the keys from `m` on.
fn plan(number: u64, from: &str, to: &str) -> Move {
    Move {
        number,
        range: range("m.."),
        from: from.into(),
        to: to.into(),
    }
}

/// Returns group `a`, in which client 1 has written `c` and then `p`.
fn source() -> Shard {
    let mut a = Shard::new("a");
    assert_eq!(a.write(&put(id(1, 1), "c", "1")), NO_VALUE);
    assert_eq!(a.write(&put(id(1, 2), "p", "2")), NO_VALUE);
    a
}

#[test]
fn task_4_1_a_key_is_located() {
    let mut table = Table::default();
    table.starts.insert("f".into(), "b".into());
    table.starts.insert("m".into(), "c".into());
    let route = |text, group: &str| Route {
        range: range(text),
        group: group.into(),
    };
    assert_eq!(table.locate(""), route("..f", "a"));
    assert_eq!(table.locate("f"), route("f..m", "b"));
    assert_eq!(table.locate("lime"), route("f..m", "b"));
    assert_eq!(table.locate("z"), route("m..", "c"));
}

#[test]
fn task_4_1_an_assignment_changes_only_its_range() {
    for seed in seeds(30) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut timeline = Timeline::new(Some(seed));
        let mut table = Table::default();
        for _ in 0..10 {
            let range = range(&any_range(&mut random));
            if range.is_empty() {
                continue;
            }
            let group = random.choice(GROUPS).unwrap();
            let before = table.clone();
            table.assign(&range, group);
            timeline.note(format!("assign {range} to {group} => {:?}", table.starts));
            for key in KEYS {
                let expected = if range.contains(key) {
                    group.to_owned()
                } else {
                    before.locate(key).group
                };
                assert_eq!(
                    table.locate(key).group,
                    expected,
                    "key {key:?} has the wrong group"
                );
            }
        }
    }
}

#[test]
fn task_4_2_one_move_runs_at_a_time() {
    let mut controller = Controller::default();
    assert_eq!(
        controller.begin(range("m.."), "b".into()),
        Ok(plan(1, "a", "b"))
    );
    assert_eq!(
        controller.begin(range("m.."), "b".into()),
        Ok(plan(1, "a", "b")),
        "a retry should get the same move"
    );
    assert!(
        is_invalid(controller.begin(range("..f"), "b".into())),
        "two moves run at once"
    );
    assert!(
        is_invalid(controller.begin(range("m.."), "c".into())),
        "two moves run at once"
    );
    assert_eq!(
        controller.table.locate("p").group,
        "a",
        "the table changed before the data moved"
    );
    controller.finish(1);
    controller.finish(1);
    assert_eq!(controller.table.locate("p").group, "b");
    assert_eq!(
        controller.begin(range("m.."), "c".into()),
        Ok(plan(2, "b", "c"))
    );
    controller.finish(1);
    assert_eq!(
        controller.moving,
        Some(plan(2, "b", "c")),
        "a late command finished the wrong move"
    );
}

#[test]
fn task_4_2_an_impossible_move_is_refused() {
    let mut controller = Controller::default();
    controller.table.assign(&range("m.."), "b");
    assert!(
        is_invalid(controller.begin(range("f..c"), "c".into())),
        "the range is empty"
    );
    assert!(
        is_invalid(controller.begin(range("f..p"), "c".into())),
        "the range has two owners"
    );
    assert!(
        is_invalid(controller.begin(range("p.."), "b".into())),
        "the range is already there"
    );
    assert_eq!(controller.moving, None);
}

#[test]
fn task_4_3_a_group_serves_only_its_own_keys() {
    let mut a = source();
    a.table.assign(&range("f..m"), "b");
    assert_eq!(a.read(&get("p")), value("2"));
    assert_eq!(a.read(&scan("..f", 9)), Ok(Reply::Pairs(pairs("c=1"))));
    assert_eq!(a.read(&get("f")), Err(Error::WrongGroup));
    assert_eq!(a.write(&put(id(1, 3), "k", "v")), Err(Error::WrongGroup));
    assert_eq!(a.write(&delete(id(1, 4), "k")), Err(Error::WrongGroup));
    assert_eq!(
        a.read(&scan("c..x", 9)),
        Err(Error::WrongGroup),
        "the middle of the range is not a's"
    );
    assert_eq!(Shard::new("b").read(&scan("..", 9)), Err(Error::WrongGroup));
}

#[test]
fn task_4_4_the_source_stops_serving_a_released_range() {
    let mut a = source();
    let parcel = a.release(plan(1, "a", "b")).unwrap();
    assert_eq!(parcel.pairs, BTreeMap::from([("p".into(), "2".into())]));
    assert_eq!(
        a.write(&put(id(1, 3), "p", "3")),
        Err(Error::WrongGroup),
        "the source still serves a released range, so this write will be lost"
    );
    assert_eq!(a.read(&get("c")), value("1"), "the other keys should stay");
    let again = a.release(plan(1, "a", "b")).map(|again| again.pairs);
    assert_eq!(again, Ok(parcel.pairs), "a retry should get the same pairs");
}

#[test]
fn task_4_4_each_move_gets_its_own_parcel() {
    let mut a = source();
    a.release(plan(1, "a", "b")).unwrap();
    let second = Move {
        range: range("..f"),
        ..plan(2, "a", "b")
    };
    assert_eq!(
        a.release(second).unwrap().pairs,
        BTreeMap::from([("c".into(), "1".into())]),
        "the second move got the parcel of the first"
    );
}

#[test]
fn task_4_4_a_late_release_leaves_the_newer_parcel() {
    let mut a = source();
    let first = plan(1, "a", "b");
    let second = Move {
        range: range("..f"),
        ..plan(2, "a", "b")
    };
    a.release(first.clone()).unwrap();
    let parcel = a.release(second.clone()).unwrap();
    let late = a.release(first);
    assert_eq!(
        a.release(second),
        Ok(parcel),
        "a late release replaced the only copy of the pairs, with the answer {late:?}"
    );
}

#[test]
fn task_4_5_a_parcel_is_installed_once() {
    let parcel = source().release(plan(1, "a", "b")).unwrap();
    let mut b = Shard::new("b");
    b.install(parcel.clone());
    assert_eq!(b.read(&get("c")), Err(Error::WrongGroup));
    assert_eq!(b.write(&put(id(1, 3), "p", "3")), value("2"));
    b.install(parcel);
    assert_eq!(
        b.read(&get("p")),
        value("3"),
        "a repeated install undid a write"
    );
}

#[test]
fn task_4_5_a_retry_applies_once_across_a_move() {
    let mut a = source();
    let mut b = Shard::new("b");
    b.install(a.release(plan(1, "a", "b")).unwrap());
    assert_eq!(
        b.write(&put(id(1, 2), "p", "2")),
        NO_VALUE,
        "a retry applied twice: the sessions did not move with the range"
    );

    // Client 1's newest write is on a, and client 2's is on b.
    let on_a = put(id(1, 3), "c", "3");
    let on_b = put(id(2, 2), "p", "4");
    a.write(&on_a).unwrap();
    a.write(&put(id(2, 1), "f", "5")).unwrap();
    b.write(&on_b).unwrap();
    a.install(b.release(plan(2, "b", "a")).unwrap());
    assert_eq!(
        a.write(&on_a),
        value("1"),
        "a retry applied twice: an older session replaced a newer one"
    );
    assert_eq!(
        a.write(&on_b),
        value("2"),
        "a retry applied twice: the parcel's newer session was ignored"
    );
}

#[test]
fn task_4_5_a_range_moves_back() {
    let mut a = source();
    let mut b = Shard::new("b");
    let parcel = a.release(plan(1, "a", "b")).unwrap();
    b.install(parcel.clone());
    b.write(&delete(id(1, 3), "p")).unwrap();
    a.install(b.release(plan(2, "b", "a")).unwrap());
    assert_eq!(a.read(&get("p")), NO_VALUE, "a deleted key came back");
    b.install(parcel);
    assert_eq!(
        b.read(&get("p")),
        Err(Error::WrongGroup),
        "a late install gave the range two owners"
    );
    a.release(Move {
        range: range("..f"),
        ..plan(3, "a", "b")
    })
    .unwrap();
    let answer = a.release(plan(1, "a", "b"));
    assert_eq!(
        a.read(&get("p")),
        NO_VALUE,
        "a late release took the range away, with the answer {answer:?}"
    );
}

struct Cluster {
    machines: BTreeMap<&'static str, Box<dyn StateMachine>>,
    /// The groups that have been called, in order.
    called: Vec<String>,
    pauses: usize,
    /// After this many calls in all, every call fails as if the client had crashed.
    crash_after: usize,
    /// Decides which replies are lost, in a test with a seed.
    random: Option<fastrand::Rng>,
    timeline: Timeline,
}

fn execute(machine: &mut dyn StateMachine, request: &Request) -> Result<Reply, Error> {
    if request.is_read() {
        machine.read(request)
    } else {
        machine.write(request)
    }
}

struct Wire<'a>(&'a RefCell<Cluster>);

impl Transport for Wire<'_> {
    async fn send(&mut self, group: &str, _: NodeId, request: Request) -> Result<Reply, Error> {
        let mut cluster = self.0.borrow_mut();
        assert!(cluster.called.len() < 5000, "the client never stops");
        cluster.called.push(group.into());
        if cluster.called.len() > cluster.crash_after {
            cluster.timeline.note("CRASH of the client".into());
            return Err(Error::Invalid("crashed".into()));
        }
        let machine = cluster.machines.get_mut(group).expect("no such group");
        let result = execute(machine.as_mut(), &request);
        let shown = format!("{result:?}").replace("\\\"", "");
        cluster
            .timeline
            .note(format!("to {group}: {} => {shown}", show_request(&request)));
        if cluster
            .random
            .as_mut()
            .is_some_and(|random| random.u8(..5) == 0)
        {
            cluster.timeline.note("    the reply is LOST".into());
            return Err(Error::Unavailable("lost".into()));
        }
        result
    }

    async fn pause(&mut self) {
        self.0.borrow_mut().pauses += 1;
    }
}

fn cluster(seed: Option<u64>) -> RefCell<Cluster> {
    let mut machines: BTreeMap<_, Box<dyn StateMachine>> = BTreeMap::new();
    machines.insert(CONTROLLER, Box::new(Controller::default()));
    machines.insert("a", Box::new(source()));
    machines.insert("b", Box::new(Shard::new("b")));
    machines.insert("c", Box::new(Shard::new("c")));
    RefCell::new(Cluster {
        machines,
        called: Vec::new(),
        pauses: 0,
        crash_after: usize::MAX,
        random: seed.map(fastrand::Rng::with_seed),
        timeline: Timeline::new(seed),
    })
}

/// Moves a range with a client of its own, so that other clients' caches become stale.
async fn move_range(cluster: &RefCell<Cluster>, text: &str, to: &str) -> Result<(), Error> {
    Router::new(Wire(cluster))
        .move_range(range(text), to.into())
        .await
}

#[tokio::test]
async fn task_4_6_an_interrupted_move_can_be_completed() {
    for calls in 0..=4 {
        let cluster = cluster(None);
        cluster.borrow_mut().crash_after = calls;
        let result = move_range(&cluster, "m..", "b").await;
        cluster.borrow_mut().crash_after = usize::MAX;
        if result.is_err() {
            assert_eq!(
                move_range(&cluster, "m..", "b").await,
                Ok(()),
                "the move cannot be resumed"
            );
        }
        let table = Router::new(Wire(&cluster)).fetch_table().await.unwrap();
        assert_eq!(table.locate("p").group, "b", "the move was not finished");
        let machines = &cluster.borrow().machines;
        assert_eq!(machines["a"].read(&get("p")), Err(Error::WrongGroup));
        assert_eq!(machines["b"].read(&get("p")), value("2"));
    }
}

#[tokio::test]
async fn task_4_7_a_stale_client_is_redirected_once() {
    let cluster = cluster(None);
    let mut router = Router::new(Wire(&cluster));
    assert_eq!(router.call(get("p")).await, value("2"));
    move_range(&cluster, "m..", "b").await.unwrap();
    assert_eq!(
        router.call(get("p")).await,
        value("2"),
        "a refusal should refresh the cache"
    );
    cluster.borrow_mut().called.clear();
    assert_eq!(router.call(get("p")).await, value("2"));
    assert_eq!(router.call(get("c")).await, value("1"));
    assert_eq!(
        cluster.borrow().called,
        ["b", "a"],
        "the table should be cached"
    );
}

async fn check_gives_up_without_owner(request: Request) {
    let cluster = cluster(None);
    let mut a = source();
    a.release(plan(1, "a", "b")).unwrap();
    cluster.borrow_mut().machines.insert("a", Box::new(a));
    let result = Router::new(Wire(&cluster)).call(request).await;
    assert!(
        matches!(result, Err(Error::Unavailable(_))),
        "a range without an owner is unavailable, not {result:?}"
    );
    assert!(
        cluster.borrow().pauses >= MAX_REDIRECTS / 2,
        "the client does not wait long enough for a move"
    );
}

#[tokio::test]
async fn task_4_7_a_client_waits_for_a_move_but_not_forever() {
    check_gives_up_without_owner(get("p")).await;
}

#[tokio::test]
async fn task_4_8_a_scan_waits_for_a_move_but_not_forever() {
    check_gives_up_without_owner(scan("..", 9)).await;
}

#[tokio::test]
async fn task_4_8_a_scan_crosses_groups() {
    let cluster = cluster(None);
    let mut router = Router::new(Wire(&cluster));
    router.call(put(id(2, 1), "k", "3")).await.unwrap();
    move_range(&cluster, "f..m", "b").await.unwrap();
    let found = |text| Ok(Reply::Pairs(pairs(text)));
    assert_eq!(router.call(scan("..", 9)).await, found("c=1 k=3 p=2"));
    assert_eq!(router.call(scan("..", 2)).await, found("c=1 k=3"));
    assert_eq!(router.call(scan("g..p", 9)).await, found("k=3"));
    assert_eq!(router.call(scan("x..c", 9)).await, found(""));
}

#[tokio::test]
async fn task_4_8_the_cluster_acts_as_one_map_while_ranges_move() {
    for seed in seeds(30) {
        let cluster = cluster(Some(seed));
        let mut random = fastrand::Rng::with_seed(seed).fork();
        let mut router = Router::new(Wire(&cluster));
        let mut model: Map = source().store.map;
        for sequence in 1..=60 {
            let key = random.choice(KEYS).unwrap();
            let range = any_range(&mut random);
            let request = match random.u8(..7) {
                0 => get(key),
                1 => scan(&range, random.u32(..6)),
                2 => delete(id(2, sequence), key),
                3 | 4 => put(id(2, sequence), key, &sequence.to_string()),
                _ => {
                    let result = move_range(&cluster, &range, random.choice(GROUPS).unwrap()).await;
                    assert!(result.is_ok() || is_invalid(result), "a move got stuck");
                    continue;
                }
            };
            let expected = if request.is_read() {
                model.read(&request)
            } else {
                model.write(&request)
            };
            let shown = show_request(&request);
            assert_eq!(
                router.call(request).await,
                expected,
                "the cluster (left) and a single map (right) disagree on {shown}"
            );
        }
    }
}

#[test]
fn run_4_two_groups_share_the_keys_and_a_stale_client_is_redirected() {
    let mut all = Processes::new();
    for group in [CONTROLLER, "a", "b"] {
        for id in 1..=3 {
            all.start_server(&format!("node data {group} {id}"));
        }
    }
    assert_eq!(all.run("cluster data put apple red"), "ok");
    let stale = "cluster data";
    all.start(stale);
    all.type_line(stale, "put plum blue");
    all.wait_for(stale, "ok");
    assert!(
        all.run("cluster data move typo m")
            .contains("is not a group")
    );
    assert_eq!(all.run("cluster data move b m"), "moved [m..) to b");
    assert_eq!(all.run("cluster data routes"), "[..m) -> a\n[m..) -> b");
    all.type_line(stale, "get plum");
    all.wait_for(stale, "(group a does not own the key)\nblue");
    assert_eq!(all.run("group data/b scan m"), "plum = blue");
    assert_eq!(all.run("cluster data scan"), "apple = red\nplum = blue");
}
