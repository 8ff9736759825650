//! Tests of the events that an observer receives.

use super::{Fake, Fault, ok};
use crate::observer::Observer;
use crate::{Api, Error, Options, RawClient};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Default)]
struct Notes(Mutex<Vec<String>>);

impl Notes {
    fn note(&self, text: String) {
        self.0.lock().push(text);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Observer for Notes {
    fn called(&self, call: &'static str, _: Duration) {
        self.note(format!("called {call}"));
    }

    fn attempt_failed(&self, call: &'static str) {
        self.note(format!("again {call}"));
    }

    fn gave_up(&self, call: &'static str) {
        self.note(format!("gave up {call}"));
    }

    fn requested(&self, request: &'static str, _: Duration, problem: Option<&'static str>) {
        self.note(format!("{request} {}", problem.unwrap_or("ok")));
    }
}

fn observed() -> (Arc<Fake>, Arc<Notes>, RawClient) {
    let (fake, notes) = (Fake::new(&[], 1), Arc::new(Notes::default()));
    let client = fake.client(Options {
        api: Api::V1,
        observer: Some(notes.clone()),
        ..Options::default()
    });
    (fake, notes, client.raw())
}

#[test]
fn an_observer_receives_calls_requests_and_failures() {
    let (fake, notes, raw) = observed();
    ok(fake.run(raw.put("a", "1")));
    notes.take();
    ok(fake.run(raw.put("a", "2")));
    assert_eq!(notes.take(), ["RawPut ok", "called raw put"]);

    fake.with(|cluster| cluster.lead(Some(3)));
    ok(fake.run(raw.put("a", "3")));
    let events = notes.take();
    assert_eq!(events[..2], ["RawPut not_leader", "again raw put"]);
    assert_eq!(events[events.len() - 2..], ["RawPut ok", "called raw put"]);

    fake.with(|cluster| cluster.lead(None));
    let result = fake.run(raw.get("a"));
    assert!(matches!(result, Err(Error::Unavailable { .. })));
    let events = notes.take();
    assert_eq!(
        events[events.len() - 2..],
        ["gave up raw get", "called raw get"]
    );
}

#[test]
fn a_batch_of_many_requests_names_what_stopped_it() {
    let (fake, notes, raw) = observed();
    // These values are too large to share a request.
    let batch = ["a", "b", "c"].map(|key| (key, vec![b'v'; 400 << 10]));
    ok(fake.run(raw.batch_put(batch.clone())));
    notes.take();
    fake.with(|cluster| cluster.faults.push(Fault::Busy));
    ok(fake.run(raw.batch_put(batch.clone())));
    let again = notes
        .take()
        .iter()
        .filter(|text| text.starts_with("again"))
        .count();
    assert_eq!(again, 1, "the two behind it were not tried");

    fake.with(|cluster| cluster.faults = vec![Fault::LoseRequest; 1000]);
    let Err(Error::OutcomeUnknown { last, .. }) = fake.run(raw.batch_put(batch)) else {
        panic!("lost commands may have been executed");
    };
    assert!(last.contains("connection reset"), "{last}");
}
