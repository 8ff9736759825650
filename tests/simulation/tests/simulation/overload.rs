//! Stores under more load than they can serve.

use crate::seeds;
use yadkv_simulation::run::overload;

#[test]
fn an_overloaded_store_keeps_its_goodput_and_recovers() {
    for seed in seeds::selected(0..4) {
        let load = overload::load_of(seed);
        let done = overload::run(seed)
            .unwrap_or_else(|violation| panic!("seed {seed}, {load:?}: {violation}"));
        println!("seed {seed}, {load:?}: {done:?}");
    }
}
