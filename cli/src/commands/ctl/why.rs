//! `yadkv ctl region why`: explains a region's placement and the benefit of each possible move.
//!
//! PD computes the explanation with the same functions that its schedulers use.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, bytes, duration, load, text};
use serde_json::Value;

pub(super) async fn show(pd: &Endpoints, id: u64) -> CliResult<Output> {
    let region = pd_api::region(pd, id).await?;
    let why = pd_api::get(pd, &format!("/pd/api/v1/region/id/{id}/why")).await?;
    let human_lines = describe(&region, &why);
    Ok(Output::both(vec![why], human_lines))
}

fn describe(region: &Value, why: &Value) -> Vec<String> {
    let leader = &region["leader"]["store_id"];
    let peers = region["peers"].as_array().into_iter().flatten();
    let peers = peers.map(|peer| match &peer["store_id"] {
        store if store == leader => format!("{} (leader)", text(store)),
        store => text(store),
    });
    let size = match &why["approximate_bytes"] {
        Value::Null => "size unknown (excluded from balancing)".into(),
        size => bytes(size),
    };
    let peers = peers.collect::<Vec<_>>().join(", ");
    let mut lines = vec![format!(
        "region {}, {size}: stores {peers}",
        text(&why["region_id"])
    )];
    let mut add_line = |name: &str, value: String| lines.push(format!("  {name}: {value}"));
    if let Some(placed) = why["placed"].as_object() {
        let ago = duration(&placed["seconds_ago"]);
        add_line("placed", format!("{ago} ago: {}", text(&placed["reason"])));
    }
    for (name, value) in [
        ("rule", &why["rule"]),
        ("operator", &why["running"]),
        ("repair blocked", &why["stuck"]),
    ] {
        if !value.is_null() {
            add_line(name, text(value));
        }
    }
    if why["load"].as_u64().is_some_and(|load| load > 0) {
        add_line("load", load(&why["load"]));
    }
    if !why["whole_seconds"].is_null() {
        let ago = duration(&why["whole_seconds"]);
        add_line(
            "not split",
            format!(
                "the region is hot, but its leader found no split key {ago} ago: nearly all \
                 requests access the same key or span many keys"
            ),
        );
    }
    let moves = why["moves"].as_array().into_iter().flatten();
    lines.extend(moves.map(describe_move));
    lines
}

fn describe_move(one: &Value) -> String {
    let leads = one["kind"] == "transfer-leader";
    let what = if leads { "leader " } else { "replica" };
    let (from, to) = (text(&one["from_store_id"]), text(&one["to_store_id"]));
    let worth = match (one["gain"].as_f64(), one["price"].as_f64()) {
        (Some(gain), Some(price)) => format!("benefit/cost {:.1}", gain / price),
        _ => "benefit unknown".into(),
    };
    let lacks = match &one["lacks"] {
        Value::Null => String::new(),
        leaders if leads => format!("; worthwhile if store {to} had {leaders} fewer leaders"),
        size => format!("; worthwhile if store {to} had {} less", bytes(size)),
    };
    let barred = match &one["barred"] {
        Value::Null => String::new(),
        reason => format!("; blocked: {}", text(reason)),
    };
    format!("  {what} {from} → {to}: {worth}{lacks}{barred}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn moves_show_benefit_and_rejection_reason() {
        let region = json!({
            "leader": { "store_id": 1 },
            "peers": [{ "store_id": 1 }, { "store_id": 4 }],
        });
        let why = json!({
            "region_id": 812,
            "running": null,
            "placed": { "reason": "store 9 is Down", "seconds_ago": 90 },
            "stuck": null,
            "approximate_bytes": 240u64 << 20,
            "load": 31_000,
            "whole_seconds": 40,
            "moves": [
                { "kind": "transfer-leader", "from_store_id": 1, "to_store_id": 4, "gain": 0.02, "price": 0.01,
                  "pays": true, "barred": "it is busy", "lacks": null },
                { "kind": "transfer-peer", "from_store_id": 4, "to_store_id": 5, "gain": 0.008, "price": 0.01,
                  "pays": false, "barred": null, "lacks": 310u64 << 20 },
            ],
        });
        let expected = [
            "region 812, 240.0 MiB: stores 1 (leader), 4",
            "  placed: 1 min 30 s ago: store 9 is Down",
            "  load: 31000 gets/s",
            "  not split: the region is hot, but its leader found no split key 40 s ago: nearly all \
             requests access the same key or span many keys",
            "  leader  1 → 4: benefit/cost 2.0; blocked: it is busy",
            "  replica 4 → 5: benefit/cost 0.8; worthwhile if store 5 had 310.0 MiB less",
        ];
        assert_eq!(describe(&region, &why), expected);
    }
}
