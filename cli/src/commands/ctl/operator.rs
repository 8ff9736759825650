//! Creates, lists and cancels PD's scheduling operators.

use super::OperatorAction;
use crate::connection::Endpoints;
use crate::connection::http::request_json;
use crate::error::CliResult;
use hyper::Method;
use serde_json::{Value, json};

pub(super) const OPERATORS: &str = "/pd/api/v1/operators";

/// Asks PD to create a manual operator for a region.
pub(super) async fn order(pd: &Endpoints, order: Value) -> CliResult<Vec<Value>> {
    request_json(pd, Method::POST, OPERATORS, Some(order.clone())).await?;
    let region = order.get("region_id").or(order.get("source_region_id"));
    Ok(vec![json!({ "ordered": order["name"], "region": region })])
}

/// Lists operators, or cancels one.
pub(super) async fn run(pd: &Endpoints, action: &OperatorAction) -> CliResult<Vec<Value>> {
    match action {
        OperatorAction::List => {
            let response = request_json(pd, Method::GET, OPERATORS, None).await?;
            Ok(response["operators"]
                .as_array()
                .cloned()
                .unwrap_or_default())
        }
        OperatorAction::Cancel { region } => {
            let path = format!("{OPERATORS}/{region}");
            request_json(pd, Method::DELETE, &path, None).await?;
            Ok(vec![json!({ "cancelled": region })])
        }
    }
}
