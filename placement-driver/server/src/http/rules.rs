//! The placement rule endpoints.
//!
//! | request | body or response |
//! |---|---|
//! | `GET /pd/api/v1/rules` | `{rules: [{name, start_key, end_key, replicas, stores, leaders, learners, learner_stores, region_count, astray_count}]}` |
//! | `PUT /pd/api/v1/rules/NAME` | `{"start_key": "…", "end_key": "…", "replicas": 5, "stores": {"zone": ["a", "b"]}, "leaders": {"zone": ["a"]}, "learners": 1, "learner_stores": {"zone": ["c"]}, "anyway": false}`; all fields are optional |
//! | `DELETE /pd/api/v1/rules/NAME` | |
//!
//! Keys are hexadecimal, and 0 replicas means the cluster default. `astray_count` counts the
//! regions with a misplaced replica or leader, or too few learners. A rule that the stores cannot
//! satisfy gets status 400, unless `anyway` forces it.

use super::forward::{HttpResult, json_response, parse_json, text_error};
use super::{Http, KeyFormat};
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use yadkv_admin_api::rule::{self, Constraints, RuleBody, RuleName, Rules};
use yadkv_placement_core::service::query::overview::RuleOverview;
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::yadkvpb::{
    RemoveRuleRequest, RemoveRuleResponse, SetRuleRequest, SetRuleResponse,
};

const EXAMPLE: &str = r#"{"stores": {"zone": ["a", "b"]}, "replicas": 5}"#;

pub(super) async fn list(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.render(&headers, &uri, |overview| {
        let rules = overview.rules.iter().map(|rule| show(rule, keys).into());
        Rules {
            rules: rules.collect(),
        }
    })
    .await
}

pub(super) async fn set(http: Http, Path(name): Path<String>, body: Bytes) -> Response {
    let set = async {
        let request = SetRuleRequest {
            header: http.header(),
            ..parse(name.clone(), &body)?
        };
        let SetRuleResponse {} = http.call(request).await?;
        Ok(json_response(RuleName { name }))
    };
    set.await.unwrap_or_else(|page: Box<Response>| *page)
}

/// Converts a body to a request without a header.
pub(super) fn parse(name: String, body: &Bytes) -> HttpResult<SetRuleRequest> {
    let wanted: RuleBody = parse_json(body, EXAMPLE)?;
    let rule = Rule {
        name,
        start_key: parse_key(&wanted.start_key)?,
        end_key: parse_key(&wanted.end_key)?,
        replicas: wanted.replicas,
        stores: selectors(wanted.stores),
        leaders: selectors(wanted.leaders),
        learners: wanted.learners,
        learner_stores: selectors(wanted.learner_stores),
        origin: String::new(),
    };
    Ok(SetRuleRequest {
        header: None,
        rule: Some(rule),
        anyway: wanted.anyway,
    })
}

pub(super) async fn remove(http: Http, Path(name): Path<String>) -> Response {
    let request = RemoveRuleRequest {
        header: http.header(),
        name: name.clone(),
    };
    match http.call(request).await {
        Ok(RemoveRuleResponse {}) => json_response(RuleName { name }),
        Err(page) => *page,
    }
}

fn selectors(selectors: Constraints) -> Vec<Place> {
    let place = |(level, values)| Place { level, values };
    selectors.into_iter().map(place).collect()
}

/// Parses a hexadecimal key.
fn parse_key(digits: &str) -> HttpResult<Bytes> {
    let bytes = hex::decode(digits).ok();
    let reason = format!("{digits:?} is not a hexadecimal key like those in /pd/api/v1/regions");
    bytes
        .map(Bytes::from)
        .ok_or_else(|| text_error(StatusCode::BAD_REQUEST, &reason))
}

fn show(entry: &RuleOverview, keys: KeyFormat) -> rule::Rule {
    let rule = &entry.rule;
    let selectors = |selectors: &[Place]| {
        let place = |place: &Place| (place.level.clone(), place.values.clone());
        selectors.iter().map(place).collect()
    };
    rule::Rule {
        name: rule.name.clone(),
        start_key: keys.show(&rule.start_key),
        end_key: keys.show(&rule.end_key),
        replicas: rule.replicas,
        stores: selectors(&rule.stores),
        leaders: selectors(&rule.leaders),
        learners: rule.learners,
        learner_stores: selectors(&rule.learner_stores),
        region_count: entry.regions,
        astray_count: entry.violations,
    }
}
