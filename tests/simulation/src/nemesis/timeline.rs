//! Schedules the faults of a run and their actions, as far as the [`crate::fault::plan::Plan`]
//! includes them.

use super::CHOICES;
use crate::event::Event;
use crate::event_log::Happening;
use crate::fault::plan::Cause;
use crate::fault::{Action, Step};
use crate::random::Random;
use crate::world::World;
use std::time::Duration;

/// Separates the RNG paths of faults from those of machines and links, which start with the plan's
/// noise number.
const STRIKES: u64 = u64::MAX;

impl World {
    /// Schedules the next fault, then chooses and starts this one unless the plan omits it.
    pub fn strike(&mut self, number: u64) {
        if self.now() >= self.strikes_until {
            return;
        }
        let choice = {
            let mut scheduler = self.scheduler.lock();
            scheduler.dice = Random::derived(self.plan.seed, [STRIKES, number, 0]);
            let pause = scheduler.dice.millis(500, 2200);
            scheduler.after(pause, Event::Nemesis(Step::Strike(number + 1)));
            scheduler.dice.below(CHOICES)
        };
        if self.plan.has_strike(number) {
            self.faults += 1;
            self.next_action = Cause {
                strike: number,
                action: 0,
            };
            self.choose(choice);
        }
    }

    /// Assigns the next action id, and returns it unless the plan omits the action.
    fn ordered(&mut self) -> Option<Cause> {
        let cause = self.next_action;
        self.next_action.action += 1;
        self.plan.has(cause).then_some(cause)
    }

    /// Schedules an action of the current fault.
    pub(super) fn later(&mut self, delay: Duration, action: Action) {
        if let Some(cause) = self.ordered() {
            let mut scheduler = self.scheduler.lock();
            scheduler.after(delay, Event::Nemesis(Step::Do(cause, action)));
        }
    }

    /// Executes an action of the current fault immediately.
    pub(super) fn at_once(&mut self, action: Action) {
        if let Some(cause) = self.ordered() {
            self.carry_out(cause, action);
        }
    }

    /// Logs a planned action and executes it with its own RNG.
    pub fn carry_out(&mut self, cause: Cause, action: Action) {
        let own = Random::derived(self.plan.seed, [STRIKES, cause.strike, cause.action + 1]);
        let of_strike = std::mem::replace(&mut self.scheduler.lock().dice, own);
        self.scheduler
            .lock()
            .tell(Happening::Ordered(cause, action));
        self.act(action);
        self.scheduler.lock().dice = of_strike;
    }
}
