//! Lets the actors take turns, and keeps the map in step with the engine.

use super::model::Model;
use fastrand::Rng;
use parking_lot::{Condvar, Mutex, MutexGuard};
use yadkv_engine::Operation;
use yadkv_engine::pauses::HandOver;

/// One step of an actor, which is repeated until the life ends.
pub(super) type Actor<'a> = Box<dyn FnMut(&mut Rng) + Send + 'a>;

const ACTORS_MAX: usize = 8;

pub(super) struct World {
    state: Mutex<State>,
    /// Each actor waits for its turn on its own.
    turns: [Condvar; ACTORS_MAX],
}

struct State {
    random: Rng,
    /// The actors that have not ended.
    running: Vec<usize>,
    /// The actor that has the turn.
    current: usize,
    has_failed: bool,
    time: u64,
    /// The map after each write of this life.
    history: Vec<Model>,
    /// What each actor is about to write.
    writes: [Vec<Operation>; ACTORS_MAX],
    /// The map at each actor's last snapshot.
    snapshots: [Model; ACTORS_MAX],
}

impl State {
    fn model(&self) -> Model {
        let mut model = self.history[self.history.len() - 1].clone();
        model.time = self.time;
        model
    }
}

/// Ends an actor, also after a panic, so that the others do not wait for it.
struct Leaving<'a>(&'a World);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let own = state.current;
        state.has_failed |= std::thread::panicking();
        state.running.retain(|actor| *actor != own);
        if let Some(next) = state.running.first().copied() {
            state.current = next;
            self.0.turns[next].notify_one();
        }
    }
}

impl World {
    pub(super) fn new(model: Model, random: Rng) -> Self {
        Self {
            state: Mutex::new(State {
                random,
                running: Vec::new(),
                current: 0,
                has_failed: false,
                time: model.time,
                history: vec![model],
                writes: Default::default(),
                snapshots: Default::default(),
            }),
            turns: Default::default(),
        }
    }

    /// Runs the actors until they have made this many writes, or one has failed.
    pub(super) fn run(&self, actors: Vec<Actor<'_>>, writes: usize) {
        let mut state = self.state.lock();
        state.running = Vec::from_iter(0..actors.len());
        let randoms = Vec::from_iter(actors.iter().map(|_| state.random.fork()));
        drop(state);
        let goes_on = || {
            let state = self.state.lock();
            !state.has_failed && state.history.len() <= writes
        };
        std::thread::scope(|scope| {
            for (own, (mut step, mut random)) in actors.into_iter().zip(randoms).enumerate() {
                scope.spawn(move || {
                    self.wait_for_turn(self.state.lock(), own);
                    let _leaving = Leaving(self);
                    while goes_on() {
                        step(&mut random);
                        self.pass_turn();
                    }
                });
            }
        });
    }

    fn wait_for_turn(&self, mut state: MutexGuard<'_, State>, own: usize) {
        self.turns[own].wait_while(&mut state, |state| state.current != own);
    }

    /// Lets a random actor go on, and returns when it is the caller's turn again.
    pub(super) fn pass_turn(&self) {
        let mut state = self.state.lock();
        let own = state.current;
        let count = state.running.len();
        let place = state.random.usize(..count);
        state.current = state.running[place];
        self.turns[state.current].notify_one();
        self.wait_for_turn(state, own);
    }

    /// Follows the engine's step. No other actor has run since, so the map and the engine are equal.
    pub(super) fn hand_over(&self, point: HandOver) {
        let mut state = self.state.lock();
        let own = state.current;
        if point == HandOver::AfterWrite {
            let mut model = state.model();
            model.apply(&std::mem::take(&mut state.writes[own]));
            state.history.push(model);
        }
        if point == HandOver::AfterSnapshot {
            state.snapshots[own] = state.model();
        }
        // A few pauses are long, so that whole writes and scans of the others fit into them.
        let is_long = state.random.u8(..16) == 0;
        drop(state);
        for _ in 0..if is_long { 12 } else { 1 } {
            self.pass_turn();
        }
    }

    pub(super) fn model(&self) -> Model {
        self.state.lock().model()
    }

    /// Returns the time for a new write.
    pub(super) fn tick(&self) -> u64 {
        let mut state = self.state.lock();
        state.time += 1;
        state.time
    }

    /// Announces the caller's next write.
    pub(super) fn will_write(&self, operations: &[Operation]) {
        let mut state = self.state.lock();
        let own = state.current;
        state.writes[own] = operations.to_vec();
    }

    /// Returns the map at the caller's last snapshot.
    pub(super) fn at_snapshot(&self) -> Model {
        let state = self.state.lock();
        state.snapshots[state.current].clone()
    }

    /// Runs a call, and returns its result with all states that the map has had meanwhile.
    pub(super) fn during<T>(&self, call: impl FnOnce() -> T) -> (T, Vec<Model>) {
        let first = self.state.lock().history.len() - 1;
        let result = call();
        (result, self.state.lock().history[first..].to_vec())
    }
}
