//! Creates, lists and cancels PD's scheduling operators.

use super::{OperatorAction, pd_api};
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::json_rows;
use hyper::Method;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use yadkv_admin_api::operator::{OperatorBody, Operators};

pub(super) const OPERATORS: &str = "/pd/api/v1/operators";

/// Asks PD to create a manual operator for a region.
pub(super) async fn create(pd: &Endpoints, body: &OperatorBody) -> CliResult<Vec<Value>> {
    pd_api::send::<IgnoredAny>(pd, Method::POST, OPERATORS, body).await?;
    Ok(vec![
        json!({ "ordered": body.name(), "region": body.region_id() }),
    ])
}

/// Lists operators, or cancels one.
pub(super) async fn run(pd: &Endpoints, action: &OperatorAction) -> CliResult<Vec<Value>> {
    match action {
        OperatorAction::List => {
            let response: Operators = pd_api::get(pd, OPERATORS).await?;
            Ok(json_rows(&response.operators))
        }
        OperatorAction::Cancel { region } => {
            let path = format!("{OPERATORS}/{region}");
            pd_api::execute(pd, Method::DELETE, &path).await?;
            Ok(vec![json!({ "cancelled": region })])
        }
    }
}
