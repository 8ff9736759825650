//! A transaction that commits after GC has removed the deletion with which it conflicts.

use super::{finish, start};
use crate::check::atomicity::GC_LIFE;
use crate::machine::Machine;
use crate::tasks::sleep;
use crate::world::World;
use yadkv_client::{TransactionError, TransactionResult};

/// Checks that the commit fails as too old. The region hibernates meanwhile, which must not stop GC.
pub fn run(seed: u64) -> Result<(), String> {
    let world = &mut World::new(seed, 3);
    start(world)?;
    let task = world.client_task(1);
    let commit = async move {
        let client = task.connect(|| task.runtime()).await.transactions();
        let (late, deleting) = (client.begin().await?, client.begin().await?);
        late.get("a").await?;
        deleting.delete("a")?;
        deleting.commit().await?;
        sleep(&task.scheduler, Machine::Client(1), 2 * GC_LIFE).await;
        late.put("a", "late")?;
        TransactionResult::Ok(late.commit().await)
    };
    match finish(world, "the late commit", async { Ok(commit.await) })? {
        Ok(Err(TransactionError::TooOld { .. })) => Ok(()),
        Ok(Ok(_)) => Err("lost update: a commit ignores a collected deletion".into()),
        Ok(Err(error)) | Err(error) => Err(error.to_string()),
    }
}
