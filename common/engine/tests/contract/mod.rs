//! The contract of an engine with all its wrappers: every read equals that of a plain map.
//!
//! Writers, readers and a janitor run on threads of their own, but only one at a time. A seeded choice passes the turn on
//! at each [`HandOver`] and between the rows of a scan. So writes are in flight, snapshots have different ages, and the
//! map is still known exactly. `SEED=n` runs one seed.

mod model;
mod reader;
mod world;
mod writer;

use fastrand::Rng;
use model::{FAMILIES, FORMAT, Model};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use world::World;
use yadkv_engine::comparison::{EveryScan, Shortcut};
use yadkv_engine::memory::Memory;
use yadkv_engine::pauses::Pauses;
use yadkv_engine::row_cache::RowCache;
use yadkv_engine::{Engine, Ingest, LogEngine};

/// The engine is opened this often for each seed.
const LIVES: usize = 3;
/// The number of writes in each life.
const WRITES: usize = 100;
const READERS: usize = 5;
/// It holds about half of the small rows.
const CACHE_BYTES: usize = 64 << 10;

type Wrapped<E> = RowCache<E, BuildHasherDefault<DefaultHasher>>;

/// An engine's files.
trait Disk {
    type Engine: Engine + Ingest + 'static;

    fn new(random: &mut Rng) -> Self;

    fn open(&self) -> Self::Engine;

    /// Does some background work, which must change no result.
    fn tidy(engine: &Self::Engine, random: &mut Rng);
}

impl Disk for Memory {
    type Engine = Self;

    fn new(random: &mut Rng) -> Self {
        let disk = Self::new(FAMILIES.len());
        disk.keep_tombstones(random.usize(1..8));
        disk
    }

    fn open(&self) -> Self {
        self.power_loss(0);
        self.clone()
    }

    fn tidy(engine: &Self, random: &mut Rng) {
        engine.set_cached(random.u8(..4) > 0);
        engine.sync().unwrap();
    }
}

/// Runs all lives of one seed, and returns how often each shortcut was compared.
fn run<D: Disk>(seed: u64) -> [u64; Shortcut::ALL.len()] {
    eprintln!("seed {seed}");
    let mut random = Rng::with_seed(seed);
    let disk = D::new(&mut random);
    let mut model = Model::default();
    let mut compared = [0; Shortcut::ALL.len()];
    for life in 0..LIVES {
        let world = Arc::new(World::new(model, random.fork()));
        let pausing = world.clone();
        let inner = Arc::new(disk.open());
        let mut engine = Wrapped::new(inner.clone(), &FAMILIES, CACHE_BYTES, Default::default())
            .with_gaps_from(random.usize(1..6))
            .with_pauses(Pauses::new(move |point| pausing.hand_over(point)));
        // The map alone judges the other lives. This one also shows that the comparisons raise no false alarm.
        if life == LIVES - 1 {
            engine = engine.with_comparisons(FORMAT, EveryScan);
        }
        reader::read_all(&*inner, &world.model());

        let mut actors: Vec<world::Actor<'_>> = Vec::new();
        for number in 0..writer::WRITERS {
            let (world, engine) = (&*world, &engine);
            actors.push(Box::new(move |random| {
                writer::write(world, engine, number, random)
            }));
        }
        for _ in 0..READERS {
            actors.push(Box::new(|random| reader::read(&world, &engine, random)));
        }
        actors.push(Box::new(|random| {
            if random.u8(..200) == 0 {
                D::tidy(&inner, random);
            }
        }));
        world.run(actors, WRITES);

        engine.sync().unwrap();
        model = world.model();
        compared = Shortcut::ALL.map(|shortcut| engine.compared_reads(shortcut));
    }
    reader::read_all(&disk.open(), &model);
    compared
}

/// Runs the seeds, which together must take each of these shortcuts.
fn run_seeds<D: Disk>(count: u64, expected: &[Shortcut]) {
    if let Ok(seed) = std::env::var("SEED") {
        run::<D>(seed.parse().expect("SEED is a number"));
        return;
    }
    let runs = Vec::from_iter((0..count).map(run::<D>));
    for shortcut in expected {
        let is_taken = runs.iter().any(|counts| counts[*shortcut as usize] > 0);
        // A release build makes no comparisons.
        assert_eq!(is_taken, cfg!(debug_assertions), "{shortcut:?}");
    }
}

#[test]
fn the_in_memory_engine_reads_like_a_map() {
    let shortcuts = [Shortcut::Gap, Shortcut::RowCache, Shortcut::LatestVersion];
    run_seeds::<Memory>(3, &shortcuts);
}

#[cfg(feature = "rocks")]
mod rocks {
    use super::{Disk, Rng, Shortcut, run_seeds};
    use tempfile::TempDir;
    use yadkv_engine::rocks::{BlockCache, FamilyOptions, Options, Rocks};

    struct Directory {
        path: TempDir,
        options: Options,
    }

    impl Disk for Directory {
        type Engine = Rocks;

        fn new(random: &mut Rng) -> Self {
            let family = |name| FamilyOptions {
                block_bytes: 4 << 10,
                table_bytes: 32 << 10,
                blobs: true,
                ..FamilyOptions::new(name)
            };
            let families = vec![family("plain"), family("versions")];
            let mut options = Options::new(families, BlockCache::new(64 << 10));
            options.write_buffer_bytes = 2 << 20;
            if random.bool() {
                options.page_cache_bytes = 0;
            }
            let path = TempDir::new().unwrap();
            Self { path, options }
        }

        fn open(&self) -> Rocks {
            Rocks::open(self.path.path().join("kv"), &self.options).unwrap()
        }

        fn tidy(engine: &Rocks, random: &mut Rng) {
            match random.u8(..8) {
                0 => engine.compact(),
                1 => engine.merge_for_scans(u64::MAX).unwrap(),
                2 | 3 => engine.adapt_to_files(random.bool()).unwrap(),
                _ => engine.flush().unwrap(),
            }
        }
    }

    #[test]
    fn rocksdb_reads_like_a_map() {
        run_seeds::<Directory>(3, &Shortcut::ALL);
    }
}
