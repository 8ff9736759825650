//! Step 4: routing and moving ranges. Raft makes a group act as one machine, so here it is one.
// FILE OF STEP 4

use crate::support::timeline::{Timeline, seeds, show_request};
use crate::support::{process::Processes, *};
use minikv::api::{Error, Reply, Request, decode, encode};
use minikv::controller::{CONTROLLER, Controller, ControllerCommand, Move};
use minikv::map::Map;
use minikv::message::NodeId;
use minikv::replica::StateMachine;
use minikv::router::{MAX_REDIRECTS, Router};
use minikv::shard::{Shard, ShardCommand};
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

/// Returns a move of any range.
fn plan_of(text: &str, number: u64, from: &str, to: &str) -> Move {
    Move {
        range: range(text),
        ..plan(number, from, to)
    }
}

/// The numbers of three moves of one group. They have gaps where other groups have moved ranges.
const NUMBERS: [[u64; 3]; 4] = [[1, 2, 3], [1, 3, 4], [2, 3, 7], [5, 9, 20]];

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
fn task_4_2_only_a_new_move_takes_a_number() {
    let mut controller = Controller::default();
    for (number, from, to) in [(1, "a", "c"), (2, "c", "b"), (3, "b", "a"), (4, "a", "c")] {
        assert!(
            is_invalid(controller.begin(range("f..f"), to.into())),
            "the range is empty"
        );
        assert!(
            is_invalid(controller.begin(range("f..m"), from.into())),
            "the range is already there"
        );
        let plan = plan_of("f..m", number, from, to);
        for _ in 0..3 {
            assert_eq!(
                controller.begin(range("f..m"), to.into()),
                Ok(plan.clone()),
                "neither a retry nor a refusal takes a number"
            );
            for other in [number - 1, number + 1] {
                controller.finish(other);
                assert_eq!(
                    controller.moving,
                    Some(plan.clone()),
                    "finishing move {other} ended move {number}"
                );
            }
        }
        for _ in 0..3 {
            controller.finish(number);
            assert_eq!(controller.moving, None, "move {number} is finished");
            let owners = ["c", "k", "m"].map(|key| controller.table.locate(key).group);
            assert_eq!(owners, ["a", to, "a"], "only [f..m) has moved");
        }
    }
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
fn task_4_3_any_group_serves_what_its_table_gives_it() {
    let mut c = Shard::new("c");
    c.table.assign(&range("f..k"), "c");
    c.table.assign(&range("k..p"), "c");
    assert_eq!(c.write(&put(id(1, 1), "f", "1")), NO_VALUE);
    assert_eq!(c.write(&delete(id(1, 2), "m")), NO_VALUE);
    assert_eq!(
        c.read(&scan("f..p", 9)),
        Ok(Reply::Pairs(pairs("f=1"))),
        "c owns both parts of the range"
    );
    for request in [
        get("c"),
        get("p"),
        scan("c..k", 9),
        scan("k..x", 9),
        scan("k..", 9),
    ] {
        assert_eq!(
            c.read(&request),
            Err(Error::WrongGroup),
            "c owns only [f..p), but served {}",
            show_request(&request)
        );
    }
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
fn task_4_4_a_parcel_takes_the_pairs_and_copies_the_sessions() {
    let mut a = source();
    a.write(&put(id(2, 6), "f", "3")).unwrap();
    a.write(&put(id(3, 4), "k", "4")).unwrap();
    let sessions = a.store.sessions.clone();
    let plan = plan_of("f..p", 4, "a", "c");
    let parcel = a.release(plan.clone()).unwrap();
    assert_eq!(parcel.plan, plan);
    assert_eq!(Vec::from_iter(parcel.pairs.keys()), ["f", "k"]);
    assert_eq!(
        Vec::from_iter(a.store.map.pairs.keys()),
        ["c", "p"],
        "the released pairs must leave the map, or deleted keys reappear when the range moves back"
    );
    assert_eq!(
        parcel.sessions, sessions,
        "the sessions did not move with the range"
    );
    assert_eq!(
        a.store.sessions, sessions,
        "the source needs the sessions too, for the keys that it keeps"
    );
    assert_eq!(a.table.locate("k").group, "c");
}

#[test]
fn task_4_4_every_retry_gets_the_same_parcel() {
    for number in [1, 6] {
        let mut a = source();
        let parcel = a.release(plan(number, "a", "b")).unwrap();
        for retry in 1..=4 {
            assert_eq!(
                a.release(plan(number, "a", "b")),
                Ok(parcel.clone()),
                "retry {retry} did not get the parcel, which has the only copy of the pairs"
            );
        }
    }
}

#[test]
fn task_4_4_the_same_range_can_be_released_again() {
    let mut a = source();
    a.release(plan(1, "a", "b")).unwrap();
    // Move 2 brings the range back with another value.
    a.table.assign(&range("m.."), "a");
    a.store.map.pairs.insert("p".into(), "3".into());
    assert_eq!(
        a.release(plan(3, "a", "b")).unwrap().pairs,
        BTreeMap::from([("p".into(), "3".into())]),
        "move 3 got the parcel of move 1, which had the same range"
    );
}

#[test]
fn task_4_4_a_late_release_leaves_the_newer_parcel() {
    for numbers in NUMBERS {
        let mut a = source();
        let mut earlier: Vec<Move> = Vec::new();
        for (number, text) in numbers.into_iter().zip(["m..", "..f", "f..m"]) {
            let plan = plan_of(text, number, "a", "b");
            let parcel = a.release(plan.clone());
            assert!(parcel.is_ok(), "move {number} is new, but got {parcel:?}");
            for old in &earlier {
                let late = a.release(old.clone());
                assert_eq!(
                    a.release(plan.clone()),
                    parcel,
                    "a late release replaced the only copy of the pairs: move {} arrived after move {number}, and got {late:?}",
                    old.number
                );
                assert!(is_invalid(late), "move {} is over", old.number);
            }
            earlier.push(plan);
        }
    }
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
fn task_4_5_a_group_that_has_missed_moves_installs_each_parcel_once() {
    for numbers in NUMBERS {
        let mut a = source();
        a.write(&put(id(1, 3), "k", "3")).unwrap();
        let mut c = Shard::new("c");
        let mut installed = Vec::new();
        let moves = [("m..", "p", "2"), ("..f", "c", "1"), ("f..m", "k", "3")];
        for (number, (text, key, old)) in numbers.into_iter().zip(moves) {
            let parcel = a.release(plan_of(text, number, "a", "c")).unwrap();
            c.install(parcel.clone());
            assert_eq!(
                c.write(&put(id(2, number), key, "new")),
                value(old),
                "move {number} is new, and should be installed"
            );
            installed.push((key, parcel));
            for _ in 0..3 {
                for (key, parcel) in &installed {
                    c.install(parcel.clone());
                    assert_eq!(
                        c.read(&get(key)),
                        value("new"),
                        "a write was lost when move {} arrived again after move {number}",
                        parcel.plan.number
                    );
                }
            }
        }
    }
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
    /// The commands of another client, each with its group. They run at pause number `resume_at`.
    delayed: Vec<(&'static str, String)>,
    resume_at: usize,
    /// Decides which replies are lost, in a test with a seed.
    random: Option<fastrand::Rng>,
    timeline: Timeline,
}

impl Cluster {
    /// Runs a command of another client, and returns the reply.
    fn admin(&mut self, group: &str, command: String) -> String {
        let request = Request::Admin(command);
        self.timeline.note(format!(
            "another client to {group}: {}",
            show_request(&request)
        ));
        let reply = self.machines.get_mut(group).unwrap().write(&request);
        reply.and_then(Reply::into_text).unwrap()
    }

    /// Lets another client begin a move, which it completes only after some more pauses.
    fn move_slowly(&mut self, text: &str, to: &'static str, pauses: usize) {
        let begin = ControllerCommand::Begin {
            range: range(text),
            to: to.into(),
        };
        let plan: Move = decode(&self.admin(CONTROLLER, encode(&begin))).unwrap();
        let release = ShardCommand::Release(plan.clone());
        let parcel = decode(&self.admin(&plan.from, encode(&release))).unwrap();
        let number = plan.number;
        self.delayed = vec![
            (to, encode(&ShardCommand::Install(parcel))),
            (CONTROLLER, encode(&ControllerCommand::Finish { number })),
        ];
        self.resume_at = self.pauses + pauses;
    }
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
        let mut cluster = self.0.borrow_mut();
        cluster.pauses += 1;
        if cluster.pauses == cluster.resume_at {
            for (group, command) in std::mem::take(&mut cluster.delayed) {
                cluster.admin(group, command);
            }
        }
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
        delayed: Vec::new(),
        resume_at: 0,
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

/// Tries a move, which must succeed unless it is impossible. `table` has the owners so far.
async fn check_move(cluster: &RefCell<Cluster>, table: &mut Table, text: &str, to: &str) {
    let range = range(text);
    let is_possible = !range.is_empty() && table.owner(&range).is_some_and(|from| from != to);
    let result = move_range(cluster, text, to).await;
    if is_possible {
        assert_eq!(result, Ok(()), "the move of {range} to {to} got stuck");
        table.assign(&range, to);
    } else {
        assert!(
            is_invalid(result),
            "the move of {range} to {to} should be refused"
        );
    }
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
async fn task_4_6_ranges_move_between_any_groups_while_replies_are_lost() {
    for seed in seeds(10) {
        let cluster = cluster(Some(seed));
        let mut random = fastrand::Rng::with_seed(seed).fork();
        let mut table = Table::default();
        for _ in 0..20 {
            let to = random.choice(GROUPS).unwrap();
            check_move(&cluster, &mut table, &any_range(&mut random), to).await;
            let routes = Router::new(Wire(&cluster)).fetch_table().await.unwrap();
            for (key, stored) in [("c", "1"), ("p", "2")] {
                let owner = table.locate(key).group;
                assert_eq!(routes.locate(key).group, owner, "the move was not finished");
                for group in GROUPS {
                    let expected = if group == owner {
                        value(stored)
                    } else {
                        Err(Error::WrongGroup)
                    };
                    let found = cluster.borrow().machines[group].read(&get(key));
                    assert_eq!(
                        found, expected,
                        "{owner} owns {key}, and this is the answer of {group}"
                    );
                }
            }
        }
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

/// Sends a request during each of several moves, which take more and more time.
async fn check_outlasts_moves(request: Request, expected: Result<Reply, Error>) {
    let cluster = cluster(None);
    let mut router = Router::new(Wire(&cluster));
    let long = MAX_REDIRECTS - 2;
    for (to, pauses) in [("b", 1), ("c", 2), ("a", 5), ("c", long), ("b", long)] {
        cluster.borrow_mut().move_slowly("m..", to, pauses);
        assert_eq!(
            router.call(request.clone()).await,
            expected,
            "the move to {to} ends after {pauses} pauses, and only a table from after that has the new owner"
        );
    }
}

#[tokio::test]
async fn task_4_7_a_request_outlasts_a_slow_move() {
    check_outlasts_moves(get("p"), value("2")).await;
    check_outlasts_moves(put(id(2, 1), "p", "3"), value("2")).await;
}

/// Lets each call that a request makes fail in turn.
async fn check_returns_other_errors(request: Request) {
    for calls in 0..2 {
        let cluster = cluster(None);
        cluster.borrow_mut().crash_after = calls;
        let result = Router::new(Wire(&cluster)).call(request.clone()).await;
        assert_eq!(
            result,
            Err(Error::Invalid("crashed".into())),
            "only `WrongGroup` is a reason to try again"
        );
    }
}

#[tokio::test]
async fn task_4_7_any_other_error_is_returned() {
    check_returns_other_errors(get("p")).await;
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
async fn task_4_8_a_scan_outlasts_a_slow_move() {
    check_outlasts_moves(scan("..", 9), Ok(Reply::Pairs(pairs("c=1 p=2")))).await;
}

#[tokio::test]
async fn task_4_8_any_other_error_is_returned() {
    check_returns_other_errors(scan("..", 9)).await;
}

#[tokio::test]
async fn task_4_8_the_limit_applies_to_the_whole_scan() {
    let cluster = cluster(None);
    let mut router = Router::new(Wire(&cluster));
    let all = pairs("a=0 c=1 f=3 k=4 m=5 p=2 x=6");
    for (sequence, pair) in (1..).zip(&all) {
        let write = put(id(2, sequence), &pair.key, &pair.value);
        router.call(write).await.unwrap();
    }
    move_range(&cluster, "f..m", "b").await.unwrap();
    move_range(&cluster, "m..", "c").await.unwrap();
    for limit in 0..=all.len() {
        assert_eq!(
            router.call(scan("..", limit as u32)).await,
            Ok(Reply::Pairs(all[..limit].to_vec())),
            "a scan of three groups should return the first {limit} pairs"
        );
    }
    cluster.borrow_mut().called.clear();
    router.call(scan("..", 4)).await.unwrap();
    assert_eq!(
        cluster.borrow().called,
        ["a", "b"],
        "a scan should stop once it has `limit` pairs"
    );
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
        let mut table = Table::default();
        for sequence in 1..=60 {
            let key = random.choice(KEYS).unwrap();
            let range = any_range(&mut random);
            let request = match random.u8(..7) {
                0 => get(key),
                1 => scan(&range, random.u32(..6)),
                2 => delete(id(2, sequence), key),
                3 | 4 => put(id(2, sequence), key, &sequence.to_string()),
                _ => {
                    let to = random.choice(GROUPS).unwrap();
                    check_move(&cluster, &mut table, &range, to).await;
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
