//! How somebody finds out how large a region is: about, reading next to nothing, or exactly.
//!
//! *Place*: [`crate::peer`] says what it wants to know; the servers' thread that measures regions and the simulation call
//! [`Look::carry_out`], off the threads that serve requests.
//!
//! *Life of a look of the first kind*: the engine says about what lies in the range, family by family → where that is more than
//! [`FEW`], so many pairs are read to see that they are there. A region that was cut
//! off another one, whose size was known better, is given its share of that instead: as much of it as it has of what the
//! engine finds in the whole range.
//!
//! *Limits and failure*: what the engine says of itself ([`Engine::extent`]) leaves out what is not in tables yet, and counts
//! what was deleted lately: a region of which more than [`FEW`] is left may seem as large as it was. Its errors are passed on.
//!
//! *Next stop*: [`super::measure`].

use super::measure::{Amount, Contents, Limits, measure};
use crate::layout::DATA;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_engine::{Direction, Engine, Extent, Family};
use yadkv_proto::key::KeyRange;

/// What is read of a family to see that the region was not emptied. All replicas of a store do so when it starts.
const FEW: Limits = Limits {
    bytes: 32 << 10,
    keys: 256,
};

/// What is to be found out of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Look {
    /// About how large it is; if it was cut off another one, as a part of that.
    About(Option<Whole>),
    /// How large it is and where it is cut if that is too much.
    Exactly(Limits),
}

/// What was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// About how large it is.
    About(Amount),
    /// All there is to know.
    Exactly(Contents),
}

/// A region that was cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whole {
    /// What it covered.
    pub range: KeyRange,
    /// How large it was.
    pub size: Amount,
    /// What became of it, all regions counted.
    pub parts: u64,
}

impl Look {
    /// Looks at what an engine has in `range`.
    pub fn carry_out(
        &self,
        engine: &Arc<dyn Engine>,
        range: &KeyRange,
    ) -> yadkv_engine::Result<Found> {
        Ok(match self {
            Self::Exactly(limits) => {
                Found::Exactly(measure(&*engine.clone().hold(), range, limits)?)
            }
            Self::About(None) => Found::About(about(engine, range)?),
            Self::About(Some(whole)) => {
                let (part, all) = (extent(&**engine, range)?, extent(&**engine, &whole.range)?);
                Found::About(whole.share(part, all))
            }
        })
    }
}

impl Whole {
    /// The size of a part of which nothing else is known.
    pub fn even_share(&self) -> Amount {
        let parts = self.parts.max(1);
        Amount {
            bytes: self.size.bytes / parts,
            keys: self.size.keys / parts,
        }
    }

    /// The size of the part in which `part` of `all` was found.
    fn share(&self, part: Amount, all: Amount) -> Amount {
        let share = |size: u64, part: u64, all: u64, even: u64| match all {
            0 => even,
            // No part is larger than the whole, so this fits.
            _ => (u128::from(size) * u128::from(part.min(all)) / u128::from(all)) as u64,
        };
        let even = self.even_share();
        Amount {
            bytes: share(self.size.bytes, part.bytes, all.bytes, even.bytes),
            keys: share(self.size.keys, part.keys, all.keys, even.keys),
        }
    }
}

fn extent(engine: &dyn Engine, range: &KeyRange) -> yadkv_engine::Result<Amount> {
    let mut amount = Amount::default();
    for family in DATA {
        amount += in_tables(engine, family, range)?;
    }
    Ok(amount)
}

fn in_tables(
    engine: &dyn Engine,
    family: Family,
    range: &KeyRange,
) -> yadkv_engine::Result<Amount> {
    let Extent { bytes, keys } = engine.extent(family, &range.start, &range.end)?;
    Ok(Amount { bytes, keys })
}

/// The same without what is gone from a range that was emptied: a replica that starts knows of no deletions, and its region
/// would never be read again, nor merged.
fn about(engine: &Arc<dyn Engine>, range: &KeyRange) -> yadkv_engine::Result<Amount> {
    let mut amount = Amount::default();
    for family in DATA {
        let told = in_tables(&**engine, family, range)?;
        amount += match FEW.are_reached(told) {
            true => count_if_few(engine, family, range)?.unwrap_or(told),
            false => told,
        };
    }
    Ok(amount)
}

fn count_if_few(
    engine: &Arc<dyn Engine>,
    family: Family,
    range: &KeyRange,
) -> yadkv_engine::Result<Option<Amount>> {
    let mut found = Amount::default();
    let mut visit = |key: &[u8], value: &[u8]| {
        let bytes = (key.len() + value.len()) as u64;
        found += Amount { bytes, keys: 1 };
        match FEW.are_reached(found) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    };
    let (start, end) = (&range.start, &range.end);
    // What a held view reads stays out of the cache.
    let view = engine.clone().hold();
    view.scan(family, start, end, Direction::Forward, &mut visit)?;
    Ok((!FEW.are_reached(found)).then_some(found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{RAW, RAW2};
    use yadkv_engine::memory::Memory;
    use yadkv_engine::{Durability, LogEngine, WriteBatch};

    fn amount(bytes: u64, keys: u64) -> Amount {
        Amount { bytes, keys }
    }

    #[test]
    fn a_part_gets_as_much_of_the_whole_as_the_engine_finds_in_it() {
        let whole = Whole {
            range: KeyRange::default(),
            size: amount(4000, 40),
            parts: 4,
        };
        let found = amount(100, 10);
        assert_eq!(whole.share(amount(10, 5), found), amount(400, 20));
        assert_eq!(whole.share(found, found), whole.size);
        assert_eq!(whole.share(amount(0, 0), found), amount(0, 0));
        // More than the whole is not there, whatever is written between the two looks.
        assert_eq!(whole.share(amount(999, 99), found), whole.size);
        // Where the engine finds nothing at all, every part is like the others.
        assert_eq!(whole.share(amount(0, 0), amount(0, 0)), amount(1000, 10));
    }

    #[test]
    fn a_look_counts_all_families_of_the_range() {
        let engine = Memory::new(crate::layout::FAMILIES.len());
        let mut batch = WriteBatch::new();
        for (family, key) in [(RAW, "a"), (RAW, "b"), (RAW2, "b"), (RAW, "c")] {
            batch.put(family, key, "123456789");
        }
        engine
            .write(batch, Durability::Synced)
            .expect("no failure is injected");
        let engine: Arc<dyn Engine> = Arc::new(engine);
        let look = |look: Look, range: KeyRange| {
            let found = look.carry_out(&engine, &range);
            found.expect("no failure is injected")
        };
        let range = KeyRange::new("b", "c");
        let about = look(Look::About(None), range.clone());
        assert_eq!(about, Found::About(amount(20, 2)));
        let limits = Limits {
            bytes: 1000,
            keys: 1000,
        };
        let Found::Exactly(exactly) = look(Look::Exactly(limits), range.clone()) else {
            panic!("it was not asked for less");
        };
        assert_eq!(exactly.size, amount(20, 2));
        let whole = Whole {
            range: KeyRange::default(),
            size: amount(400, 40),
            parts: 2,
        };
        let part = look(Look::About(Some(whole)), range);
        assert_eq!(part, Found::About(amount(200, 20)));
    }

    #[test]
    fn few_pairs_are_counted_and_more_are_not() {
        let count = |keys: u64, value: usize| {
            let engine = Memory::new(crate::layout::FAMILIES.len());
            let mut batch = WriteBatch::new();
            for key in 0..keys {
                batch.put(RAW, format!("{key:04}"), vec![0; value]);
            }
            let written = engine.write(batch, Durability::Synced);
            written.expect("no failure is injected");
            let engine: Arc<dyn Engine> = Arc::new(engine);
            count_if_few(&engine, RAW, &KeyRange::default()).expect("no failure is injected")
        };
        assert_eq!(count(0, 6), Some(amount(0, 0)));
        assert_eq!(count(255, 6), Some(amount(2550, 255)));
        assert_eq!(count(256, 6), None);
        assert_eq!(count(31, 1020), Some(amount(31 << 10, 31)));
        assert_eq!(count(32, 1020), None);
    }
}
