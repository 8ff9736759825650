//! `yadkv ctl region why`: explains a region's placement and the benefit of each possible move.
//!
//! PD computes the explanation with the same functions that its schedulers use.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, bytes, cell, duration, load};
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::balance::{Move, MoveKind, Why};
use yadkv_admin_api::region::Region;

pub(super) async fn show(pd: &Endpoints, id: u64) -> CliResult<Output> {
    let region = pd_api::region(pd, id).await?;
    let why: Verbatim<Why> = pd_api::get(pd, &format!("/pd/api/v1/region/id/{id}/why")).await?;
    let human_lines = describe(&region, &why);
    Ok(Output::both(vec![json!(why)], human_lines))
}

fn describe(region: &Region, why: &Why) -> Vec<String> {
    let leader = region.leader.as_ref().map(|leader| leader.store_id);
    let peers = region.peers.iter().map(|peer| match peer.store_id {
        store if Some(store) == leader => format!("{store} (leader)"),
        store => store.to_string(),
    });
    let size = match why.approximate_bytes {
        None => "size unknown (excluded from balancing)".into(),
        size => bytes(size),
    };
    let peers = peers.collect::<Vec<_>>().join(", ");
    let mut lines = vec![format!("region {}, {size}: stores {peers}", why.region_id)];
    let mut add_line = |name: &str, value: String| lines.push(format!("  {name}: {value}"));
    if let Some(placed) = &why.placed {
        let ago = duration(placed.seconds_ago);
        add_line("placed", format!("{ago} ago: {}", cell(&placed.reason)));
    }
    for (name, value) in [
        ("rule", &why.rule),
        ("operator", &why.running),
        ("repair blocked", &why.stuck),
        (
            "merge",
            &why.merges_into.map(|id| format!("due, into region {id}")),
        ),
        ("not merged", &why.merge_barred),
    ] {
        if let Some(value) = value {
            add_line(name, cell(value));
        }
    }
    if why.load > 0 {
        add_line("load", load(why.load));
    }
    if let Some(seconds) = why.whole_seconds {
        let ago = duration(seconds);
        add_line(
            "not split",
            format!(
                "the region is hot, but its leader found no split key {ago} ago: nearly all \
                 requests access the same key or span many keys"
            ),
        );
    }
    lines.extend(why.moves.iter().map(describe_move));
    lines
}

fn describe_move(one: &Move) -> String {
    let leads = one.kind == MoveKind::TransferLeader;
    let what = if leads { "leader " } else { "replica" };
    let from = one.from_store_id;
    let to = one.to_store_id;
    let worth = match (one.gain, one.price) {
        (Some(gain), Some(price)) => format!("benefit/cost {:.1}", gain / price),
        _ => "benefit unknown".into(),
    };
    let lacks = match one.lacks {
        None => String::new(),
        Some(leaders) if leads => format!("; worthwhile if store {to} had {leaders} fewer leaders"),
        size => format!("; worthwhile if store {to} had {} less", bytes(size)),
    };
    let barred = match &one.barred {
        None => String::new(),
        Some(reason) => format!("; blocked: {reason}"),
    };
    let purpose = match (one.purpose.as_deref(), one.exchanged_region_id) {
        (Some("load"), Some(id)) => format!(" for load, in exchange for region {id}"),
        (Some("load"), None) => " for load".into(),
        _ => String::new(),
    };
    format!("  {what} {from} → {to}{purpose}: {worth}{lacks}{barred}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_admin_api::region::Peer;

    #[test]
    fn moves_show_benefit_and_rejection_reason() {
        let peer = |store_id| Peer {
            id: store_id,
            store_id,
            role_name: "Voter".into(),
            is_learner: false,
        };
        let region = Region {
            leader: Some(peer(1)),
            peers: vec![peer(1), peer(4)],
            ..Region::default()
        };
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
        let why = serde_json::from_value(why).expect("well formed");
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
