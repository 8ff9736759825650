//! Random pauses of the read and apply paths, which give races a chance in tests of real processes.
//!
//! A development build makes them if `YADKV_TEST_PAUSES` is set to a seed. A release never does.

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::LazyLock;
use std::time::Duration;
use yadkv_engine::pauses::{HandOver, Pauses};

const VARIABLE: &str = "YADKV_TEST_PAUSES";
/// A pause takes this long, doubled up to [`DOUBLINGS_MAX`] times. The longest lets several commits pass.
const SHORTEST: Duration = Duration::from_micros(100);
const DOUBLINGS_MAX: u32 = 9;

/// The pauses of this process.
pub static PAUSES: LazyLock<Pauses> = LazyLock::new(|| {
    let text = match std::env::var(VARIABLE) {
        Ok(text) if cfg!(debug_assertions) => text,
        _ => return Pauses::default(),
    };
    match text.parse() {
        Ok(seed) => {
            tracing::warn!(seed, "threads pause at random, because {VARIABLE} is set");
            at_random(seed)
        }
        Err(error) => {
            tracing::warn!(%error, "ignoring {VARIABLE}, which must be an integer");
            Pauses::default()
        }
    }
});

/// Pauses the calling thread at random, at a point outside the engine.
#[inline]
pub fn at(point: HandOver) {
    if cfg!(debug_assertions) {
        PAUSES.at(point);
    }
}

fn at_random(seed: u64) -> Pauses {
    let random = Mutex::new(StdRng::seed_from_u64(seed));
    Pauses::new(move |point| {
        let mut random = random.lock();
        if random.random_ratio(1, one_in(point)) {
            let doublings = random.random_range(0..=DOUBLINGS_MAX);
            drop(random);
            std::thread::sleep(SHORTEST * 2_u32.pow(doublings));
        }
    })
}

/// Returns how rarely a thread pauses. One that serves many requests pauses less, so that the store still gets work done.
fn one_in(point: HandOver) -> u32 {
    match point {
        HandOver::AfterSnapshot => 6,
        HandOver::BeforeSnapshot | HandOver::Scan => 32,
        HandOver::BeforeWrite | HandOver::AfterWrite => 64,
        HandOver::Lookup => 512,
    }
}
