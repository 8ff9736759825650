//! Script commands that inject disk faults.

use crate::script::{Failure, Script, operand};
use goldenscript::ArgumentConsumer;
use std::sync::atomic::Ordering;
use yadkv_engine::{CorruptFile, Durability, LogEngine, WriteBatch};
use yadkv_proto::id::RegionId;
use yadkv_storage_core::health::corruption;
use yadkv_storage_core::health::disk_space::DiskSpace;
use yadkv_storage_core::raftstore::message::{Input, StoreInput};
use yadkv_storage_core::region::layout;

impl Script {
    pub(crate) fn corrupt(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let (family, first, last) = (layout::RAW, operand(args)?, operand(args)?);
        let name = "000007.sst".to_owned();
        self.cluster.stores[&store]
            .kv
            .corrupt_and_detect(CorruptFile {
                name,
                family,
                first,
                last,
            });
        Ok(())
    }

    /// Deletes a region's metadata on a stopped store.
    pub(crate) fn lose_region(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let region = RegionId(args.next_pos().ok_or("which region?")?.parse()?);
        let mut batch = WriteBatch::new();
        batch.delete(layout::META, layout::region_key(region));
        batch.delete(layout::META, layout::applied_key(region));
        let store = &self.cluster.stores[&store];
        Ok(store.kv.write(batch, Durability::Synced)?)
    }

    pub(crate) fn disk_space(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let level = match args.next_pos() {
            Some("normal") => DiskSpace::Normal,
            Some("almost_full") => DiskSpace::AlmostFull,
            Some("full") => DiskSpace::Full,
            other => return Err(format!("unknown level {other:?}").into()),
        };
        let running = self.cluster.stores[&store].running.as_ref();
        let full = &running.ok_or("it is down")?.dispatcher.log_full;
        full.store(level != DiskSpace::Normal, Ordering::Relaxed);
        self.cluster
            .input(store, Input::Store(StoreInput::DiskSpace(level)));
        self.cluster.settle();
        Ok(())
    }

    pub(crate) fn disk_stall(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let stalled = args.next_pos().ok_or("true or false?")?.parse()?;
        self.cluster
            .input(store, Input::Store(StoreInput::DiskStalled(stalled)));
        self.cluster.settle();
        Ok(())
    }

    pub(crate) fn evict_leaders(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        self.cluster
            .input(store, Input::Store(StoreInput::EvictLeaders));
        self.cluster.settle();
        Ok(())
    }

    pub(crate) fn corruption(
        &mut self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<String, Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let store = &self.cluster.stores[&store];
        let found = match &store.running {
            Some(running) => corruption::report(&store.kv, &running.dispatcher.store_state)?,
            None => corruption::find(&store.kv)?,
        };
        let regions: Vec<_> = found.regions.iter().map(|region| region.0).collect();
        Ok(format!(
            "{} files, regions {regions:?}\n",
            found.files.len()
        ))
    }

    /// Writes a pair to one store, bypassing Raft.
    pub(crate) fn diverge(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let (key, value) = (operand(args)?, operand(args)?);
        let mut batch = WriteBatch::new();
        batch.put(layout::RAW, key, layout::RawValue::encode(&value, None));
        self.cluster.stores[&store]
            .kv
            .write(batch, Durability::Buffered)?;
        Ok(())
    }
}
