//! Delivers the scheduler's events to the servers.

use super::event::{Event, RpcResult};
use super::fault::Step;
use super::machine::Machine;
use super::observer::Observer;
use super::pd::PdHost;
use super::scheduler::Shared;
use super::store::StoreHost;
use super::tasks::Tasks;
use yadkv_client::runtime::CallError;

pub struct Servers<'a> {
    pub scheduler: &'a Shared,
    pub pds: &'a mut [PdHost],
    pub stores: &'a mut [StoreHost],
}

impl Servers<'_> {
    /// Handles an event. It returns a fault instead, which is for the caller to execute.
    pub fn deliver(&mut self, event: Event, observer: &mut dyn Observer) -> Option<Step> {
        let scheduler = self.scheduler;
        match event {
            Event::Store(number, boot_id, event) => {
                self.stores[number].step(scheduler, boot_id, event, observer)
            }
            Event::Pd(number, boot_id, event) => {
                self.pds[number].step(scheduler, boot_id, event, observer)
            }
            Event::Arrive(Machine::Pd(number), message) => {
                self.pds[number].receive(scheduler, *message)
            }
            Event::Arrive(Machine::Store(number), message) => {
                self.stores[number].receive(scheduler, *message)
            }
            Event::Arrive(Machine::Client(_), _) => {}
            Event::Response(call, answer) => scheduler.lock().calls.end(call, answer),
            Event::TimedOut(call) => {
                let lost = RpcResult::Failed(CallError::Lost("timed out".into()));
                scheduler.lock().calls.end(call, lost);
            }
            Event::Wake(_, timer) => {
                if let Some(timer) = scheduler.lock().timers.get_mut(&timer) {
                    timer.fire();
                }
            }
            Event::Nemesis(step) => return Some(step),
        }
        None
    }

    /// Polls the tasks that have been woken.
    pub fn run_tasks(&mut self, tasks: &mut Tasks) {
        tasks.run(self.scheduler);
        // A store's task may have got the timestamps that a group of commands waits for.
        for store in self.stores.iter_mut() {
            store.schedule_commands(self.scheduler);
        }
    }
}
