//! `config placement-rules`: shows the placement rules as [rule groups](super::rule_groups), and applies edits of
//! those.
//!
//! An edit is translated completely before anything changes. Each yadkv rule then changes atomically, but an edit
//! of several may fail between two of them.

use super::reply::{Failure, Reply, done, invalid, not_found};
use super::rule_groups::{Defaults, Group, GroupRule, units};
use crate::http::forward::parse_json;
use crate::http::parameters::Parameters;
use crate::http::{Http, parse_id};
use axum::extract::Path;
use axum::http::Uri;
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use yadkv_placement_core::Overview;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::Rule;
use yadkv_proto::yadkvpb::{
    RemoveRuleRequest, RemoveRuleResponse, SetRuleRequest, SetRuleResponse,
};

type Groups = BTreeMap<String, Group>;

const EXAMPLE: &str = "that of `pd-ctl config placement-rules load`";

pub(super) fn routes() -> Router<Http> {
    Router::new()
        .route("/pd/api/v1/config/rules", get(list))
        .route("/pd/api/v1/config/rules/batch", post(batch))
        .route("/pd/api/v1/config/rules/group/{group}", get(of_group))
        .route("/pd/api/v1/config/rules/region/{region}", get(of_region))
        .route("/pd/api/v1/config/rule", post(set))
        .route(
            "/pd/api/v1/config/rule/{group}/{id}",
            get(one).delete(remove),
        )
        .route(
            "/pd/api/v1/config/placement-rule",
            get(bundles).post(set_bundles),
        )
        .route(
            "/pd/api/v1/config/placement-rule/{group}",
            get(bundle).post(set_bundle).delete(remove_bundle),
        )
}

fn defaults(overview: &Overview) -> Defaults<'_> {
    Defaults {
        replicas: overview.replicas,
        levels: &overview.levels,
    }
}

fn groups(overview: &Overview) -> Groups {
    let defaults = defaults(overview);
    let mut groups = Groups::new();
    add(&mut groups, defaults.rule());
    for unit in overview
        .rules
        .iter()
        .map(|entry| Group::of(&entry.rule, &defaults))
    {
        match groups.get_mut(&unit.group_id) {
            Some(group) => group.rules.extend(unit.rules),
            None => drop(groups.insert(unit.group_id.clone(), unit)),
        }
    }
    groups
}

fn add(groups: &mut Groups, rule: GroupRule) {
    let group = groups
        .entry(rule.group_id.clone())
        .or_insert_with_key(|id| Group::named(id));
    match group.rules.iter_mut().find(|known| known.id == rule.id) {
        Some(known) => *known = rule,
        None => group.rules.push(rule),
    }
}

fn delete(groups: &mut Groups, group: &str, is_meant: impl Fn(&str) -> bool) {
    if let Some(group) = groups.get_mut(group) {
        group.rules.retain(|rule| !is_meant(&rule.id));
    }
}

fn redact(http: &Http, rules: &mut [GroupRule]) {
    let keys = rules
        .iter_mut()
        .flat_map(|rule| [&mut rule.start_key, &mut rule.end_key]);
    for key in keys.filter(|key| http.keys.is_redacted() && !key.is_empty()) {
        *key = "?".into();
    }
}

/// Returns the groups as the caller may see them.
async fn visible(http: &Http) -> Result<Groups, Failure> {
    let mut groups = groups(&http.dispatcher.handle.summary().await?);
    groups
        .values_mut()
        .for_each(|group| redact(http, &mut group.rules));
    Ok(groups)
}

async fn visible_group(http: &Http, id: &str) -> Result<Group, Failure> {
    Ok(visible(http)
        .await?
        .remove(id)
        .unwrap_or_else(|| Group::named(id)))
}

async fn list(http: Http) -> Reply {
    Ok(Json(json!(Vec::from_iter(
        visible(&http)
            .await?
            .into_values()
            .flat_map(|group| group.rules)
    ))))
}

async fn bundles(http: Http) -> Reply {
    Ok(Json(json!(Vec::from_iter(
        visible(&http).await?.into_values()
    ))))
}

async fn bundle(http: Http, Path(group): Path<String>) -> Reply {
    Ok(Json(json!(visible_group(&http, &group).await?)))
}

async fn of_group(http: Http, Path(group): Path<String>) -> Reply {
    Ok(Json(json!(visible_group(&http, &group).await?.rules)))
}

async fn one(http: Http, Path((group, id)): Path<(String, String)>) -> Reply {
    let found = visible_group(&http, &group)
        .await?
        .rules
        .into_iter()
        .find(|rule| rule.id == id);
    Ok(Json(json!(found.ok_or_else(|| not_found(format!(
        "there is no rule {id:?} in the group {group:?}"
    )))?)))
}

async fn of_region(http: Http, Path(region): Path<String>) -> Reply {
    let id = parse_id("region", &region)?;
    let overview = http.dispatcher.handle.overview().await?;
    let found = overview.regions.iter().find(|entry| entry.region.id == id);
    let name = &found
        .ok_or_else(|| not_found(format!("region {id} was not found: list the regions")))?
        .rule;
    let own = overview
        .rules
        .iter()
        .find(|entry| name.as_ref().is_some_and(|name| name.0 == entry.rule.name));
    let unit = own
        .map(|entry| Group::of(&entry.rule, &defaults(&overview)))
        .unwrap_or_default();
    let default = (!unit.replaces_default()).then(|| defaults(&overview).rule());
    let mut rules = Vec::from_iter(default.into_iter().chain(unit.rules));
    redact(&http, &mut rules);
    Ok(Json(json!(rules)))
}

/// Removes Go's nulls, and the fields that TiKV's PD adds to the rules that it returns.
fn without_noise(value: Value) -> Value {
    let is_kept = |(name, value): &(String, Value)| {
        !value.is_null() && name != "version" && name != "create_timestamp"
    };
    match value {
        Value::Array(items) => items.into_iter().map(without_noise).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .filter(is_kept)
            .map(|(name, value)| (name, without_noise(value)))
            .collect(),
        other => other,
    }
}

fn convert<T: DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(without_noise(value))
        .map_err(|error| invalid(format!("invalid rule: {error}")))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    convert(parse_json(body, EXAMPLE)?)
}

/// Applies an edit of the groups.
async fn edit(http: &Http, change: impl FnOnce(&mut Groups) -> Result<(), Failure>) -> Reply {
    let overview = http.dispatcher.handle.summary().await?;
    let defaults = defaults(&overview);
    let mut groups = groups(&overview);
    let before = units(&groups, &defaults).map_err(invalid)?;
    change(&mut groups)?;
    let after = units(&groups, &defaults).map_err(invalid)?;
    let changed = after
        .iter()
        .filter(|(name, unit)| before.get(*name) != Some(unit));
    let changed: Vec<_> = changed
        .map(|(_, unit)| unit.to_rule(&defaults).map_err(invalid))
        .collect::<Result<_, _>>()?;
    let mut removed = Vec::from_iter(before.into_keys().filter(|name| !after.contains_key(name)));
    for mut rule in changed {
        // A new rule may take the range of a removed one, which must then go first.
        let in_the_way = |name: &mut String| {
            overview
                .rules
                .iter()
                .any(|old| old.rule.name == *name && range(&old.rule).overlaps(&range(&rule)))
        };
        for name in Vec::from_iter(removed.extract_if(.., in_the_way)) {
            remove_rule(http, name).await?;
        }
        // A group cannot say where leaders go, so it cannot take that back either.
        let old = overview.rules.iter().find(|old| old.rule.name == rule.name);
        rule.leaders = old.map(|old| old.rule.leaders.clone()).unwrap_or_default();
        let request = SetRuleRequest {
            header: http.header(),
            rule: Some(rule),
            anyway: false,
        };
        let SetRuleResponse {} = http.call(request).await?;
    }
    for name in removed {
        remove_rule(http, name).await?;
    }
    done("The rules are updated.")
}

fn range(rule: &Rule) -> KeyRange {
    KeyRange::new(rule.start_key.clone(), rule.end_key.clone())
}

async fn remove_rule(http: &Http, name: String) -> Result<(), Failure> {
    let RemoveRuleResponse {} = http
        .call(RemoveRuleRequest {
            header: http.header(),
            name,
        })
        .await?;
    Ok(())
}

async fn set(http: Http, body: Bytes) -> Reply {
    edit(&http, |groups| parse(&body).map(|rule| add(groups, rule))).await
}

async fn remove(http: Http, Path((group, id)): Path<(String, String)>) -> Reply {
    let change = |groups: &mut Groups| {
        delete(groups, &group, |own| own == id);
        Ok(())
    };
    edit(&http, change).await
}

async fn batch(http: Http, body: Bytes) -> Reply {
    let steps: Vec<Map<String, Value>> = parse_json(&body, EXAMPLE)?;
    let apply = |groups: &mut Groups, mut step: Map<String, Value>| {
        let action = step.remove("action");
        let is_prefix = step.remove("delete_by_id_prefix") == Some(true.into());
        let rule: GroupRule = convert(step.into())?;
        match action.as_ref().and_then(Value::as_str) {
            Some("add") => add(groups, rule),
            Some("del") => delete(groups, &rule.group_id, |id| {
                id == rule.id || (is_prefix && id.starts_with(&rule.id))
            }),
            _ => return Err(invalid("the action of a rule is add or del")),
        }
        Ok(())
    };
    edit(&http, |groups| {
        steps.into_iter().try_for_each(|step| apply(groups, step))
    })
    .await
}

fn put_bundle(groups: &mut Groups, mut bundle: Group) -> Result<(), Failure> {
    for rule in &mut bundle.rules {
        if !rule.group_id.is_empty() && rule.group_id != bundle.group_id {
            return Err(invalid(format!(
                "rule {:?} names another group than its bundle {:?}",
                rule.id, bundle.group_id
            )));
        }
        rule.group_id.clone_from(&bundle.group_id);
    }
    groups.insert(bundle.group_id.clone(), bundle);
    Ok(())
}

async fn set_bundle(http: Http, Path(group): Path<String>, body: Bytes) -> Reply {
    let mut bundle: Group = parse(&body)?;
    if !bundle.group_id.is_empty() && bundle.group_id != group {
        return Err(invalid(format!(
            "the bundle is for the group {:?}, and the path for {group:?}",
            bundle.group_id
        )));
    }
    bundle.group_id = group;
    edit(&http, |groups| put_bundle(groups, bundle)).await
}

async fn set_bundles(http: Http, uri: Uri, body: Bytes) -> Reply {
    let (bundles, is_partial): (Vec<Group>, _) =
        (parse(&body)?, Parameters::of(&uri).flag("partial")?);
    let change = |groups: &mut Groups| {
        groups.retain(|_, _| is_partial);
        bundles
            .into_iter()
            .try_for_each(|bundle| put_bundle(groups, bundle))
    };
    edit(&http, change).await
}

async fn remove_bundle(http: Http, Path(group): Path<String>) -> Reply {
    edit(&http, |groups| put_bundle(groups, Group::named(&group))).await
}
