//! `yadkv ctl unfence`: lifts the fences that no job will lift.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::table::Output;
use serde_json::json;
use yadkv_admin_api::backup::BackupStatus;
use yadkv_client::Api;
use yadkv_proto::yadkvpb::{Fence, FenceAction};

pub(super) async fn run(pd: &Endpoints) -> CliResult<Output> {
    let client = pd.connect(Api::V1).await?;
    // A job that starts after the listing gets a higher token, so this command cannot lift its fence.
    let token = client.timestamp().await.context("timestamp")?.version();
    let status: BackupStatus = pd_api::get(pd, "/pd/api/v1/backup").await?;
    let Some(orphaned) = status.fences.iter().find(|fence| fence.job.is_none()) else {
        let line =
            "no key range is fenced without a job; `yadkv backup cancel` ends the fence of a job";
        return Ok(Output::both(Vec::new(), vec![line.into()]));
    };
    for range in &orphaned.ranges {
        let lift = Fence {
            token,
            action: FenceAction::Lift.into(),
            start: hex::decode(&range.start_key).context("fence")?.into(),
            end: hex::decode(&range.end_key).context("fence")?.into(),
            ..Fence::default()
        };
        client
            .admin()
            .fence(lift)
            .await
            .context("cannot lift a fence")?;
    }
    let line = format!("opened {}", orphaned.keys());
    Ok(Output::both(vec![json!(orphaned)], vec![line]))
}
