//! Schedules the faults of a run and their actions, as far as the [`crate::fault::plan::Plan`]
//! includes them.

use super::CHOICES;
use crate::event::Event;
use crate::event_log::LoggedEvent;
use crate::fault::plan::ActionId;
use crate::fault::{Action, Step};
use crate::random::Random;
use crate::world::World;
use std::time::Duration;

/// Separates the RNG paths of faults from those of machines and links, which start with the plan's
/// noise number.
const FAULT_STREAM: u64 = u64::MAX;

impl World {
    /// Schedules the next fault, then chooses and starts this one unless the plan omits it.
    pub fn start_fault(&mut self, number: u64) {
        if self.now() >= self.faults_until {
            return;
        }
        let choice = {
            let mut scheduler = self.scheduler.lock();
            scheduler.fault_rng = Random::derived(self.plan.seed, [FAULT_STREAM, number, 0]);
            let pause = scheduler.fault_rng.millis(500, 2200);
            scheduler.after(pause, Event::Nemesis(Step::Fault(number + 1)));
            scheduler.fault_rng.below(CHOICES)
        };
        if self.plan.has_fault(number) {
            self.faults += 1;
            self.next_action = ActionId {
                fault: number,
                action: 0,
            };
            self.choose(choice);
        }
    }

    /// Assigns the next action id, and returns it unless the plan omits the action.
    fn next_action_id(&mut self) -> Option<ActionId> {
        let cause = self.next_action;
        self.next_action.action += 1;
        self.plan.has(cause).then_some(cause)
    }

    /// Schedules an action of the current fault.
    pub(super) fn later(&mut self, delay: Duration, action: Action) {
        if let Some(cause) = self.next_action_id() {
            let mut scheduler = self.scheduler.lock();
            scheduler.after(delay, Event::Nemesis(Step::Do(cause, action)));
        }
    }

    /// Executes an action of the current fault immediately.
    pub(super) fn at_once(&mut self, action: Action) {
        if let Some(cause) = self.next_action_id() {
            self.execute_planned(cause, action);
        }
    }

    /// Logs a planned action and executes it with its own RNG.
    pub fn execute_planned(&mut self, cause: ActionId, action: Action) {
        let own = Random::derived(
            self.plan.seed,
            [FAULT_STREAM, cause.fault, cause.action + 1],
        );
        let outer_rng = std::mem::replace(&mut self.scheduler.lock().fault_rng, own);
        self.scheduler
            .lock()
            .log_event(LoggedEvent::Action(cause, action));
        self.act(action);
        self.scheduler.lock().fault_rng = outer_rng;
    }
}
