//! `yadkv ctl recover`.

use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::recovery::{LossArgs, report};
use crate::table::Output;
use yadkv_client::Api;
use yadkv_recovery::lost_stores;

pub(super) async fn run(pd: &Endpoints, args: &LossArgs, json: bool) -> CliResult<Output> {
    let client = pd.connect(Api::V1).await?;
    let result = match args.apply {
        None => lost_stores::dry_run(&client, &args.lost_stores).await,
        Some(_) => lost_stores::apply(&client, &args.lost_stores, &args.confirmation()).await,
    };
    Ok(report::output(
        &report::checked(result, json)?,
        args.apply.is_some(),
    ))
}
