//! Script commands that send client and store requests.

use super::Script;
use crate::harness::FIRST_TIMESTAMP;
use crate::harness::of_store;
use goldenscript::{ArgumentConsumer, Command};
use std::error::Error;
use yadkv_placement_core::key_text;
use yadkv_proto::api::PdRequest;
use yadkv_proto::codec;
use yadkv_proto::id::RegionId;
use yadkv_proto::keyspacepb;
use yadkv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch, Store};
use yadkv_proto::pdpb;
use yadkv_proto::release;

impl Script {
    pub(super) fn request(
        &mut self,
        command: &Command,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<PdRequest, Box<dyn Error>> {
        let mut header = self.rig().header();
        if let Some(cluster) = args.take_key("cluster") {
            header.as_mut().unwrap().cluster_id = cluster.parse()?;
        }
        let key = |args: &mut ArgumentConsumer<'_>| -> Result<bytes::Bytes, Box<dyn Error>> {
            let encoded = args
                .take_key("enc")
                .map(|key| codec::encode(&key_text::parse(key).unwrap()));
            Ok(encoded.unwrap_or(key_text::parse(args.next_pos().unwrap_or(""))?))
        };
        let number = |args: &mut ArgumentConsumer<'_>| -> Result<u64, Box<dyn Error>> {
            Ok(args.next_pos().unwrap_or("1").parse()?)
        };
        Ok(match command.name.as_str() {
            "tso" => pdpb::TsoRequest {
                header,
                count: number(args)? as u32,
                ..Default::default()
            }
            .into(),
            "alloc" => pdpb::AllocIdRequest {
                header,
                count: number(args)? as u32,
            }
            .into(),
            "members" => pdpb::GetMembersRequest { header }.into(),
            "bootstrapped" => pdpb::IsBootstrappedRequest { header }.into(),
            "keyspace" => {
                let name = args.next_pos().unwrap_or("DEFAULT").to_owned();
                keyspacepb::LoadKeyspaceRequest {
                    header,
                    name,
                    namespace: None,
                }
                .into()
            }
            "get" => pdpb::GetRegionRequest {
                header,
                region_key: key(args)?,
                need_buckets: false,
            }
            .into(),
            "scan" => {
                let limit = args.take_key("limit").unwrap_or("0").parse()?;
                let start_key = key(args)?;
                pdpb::ScanRegionsRequest {
                    header,
                    start_key,
                    limit,
                    ..Default::default()
                }
                .into()
            }
            "get-store" => pdpb::GetStoreRequest {
                header,
                store_id: number(args)?,
            }
            .into(),
            "stores" => pdpb::GetAllStoresRequest {
                header,
                exclude_tombstone_stores: false,
            }
            .into(),
            "put-store" => {
                let id = number(args)?;
                let address = args.next_pos().unwrap_or("").to_owned();
                let store = Store {
                    id,
                    address,
                    ..Store::default()
                };
                pdpb::PutStoreRequest {
                    header: of_store(header, id),
                    store: Some(release::tell(release::OLDEST, store)),
                }
                .into()
            }
            "store-heartbeat" => {
                let stats = pdpb::StoreStats {
                    store_id: number(args)?,
                    capacity: 100,
                    available: match args.take_key("available") {
                        Some(available) => available.parse()?,
                        None => 90,
                    },
                    damaged_regions_id: match args.take_key("corrupt") {
                        Some(regions) => regions
                            .split(',')
                            .map(str::parse)
                            .collect::<Result<_, _>>()?,
                        None => Vec::new(),
                    },
                    ..Default::default()
                };
                pdpb::StoreHeartbeatRequest {
                    header: of_store(header, stats.store_id),
                    stats: Some(stats),
                    store_report: None,
                }
                .into()
            }
            "gc" => pdpb::UpdateGcSafePointRequest {
                header,
                safe_point: FIRST_TIMESTAMP + number(args)?,
            }
            .into(),
            "region" => self.region_heartbeat(header, args)?,
            "ask-split" => {
                let (region, _) = self.descriptor(args)?;
                let split_count = number(args)? as u32;
                pdpb::AskBatchSplitRequest {
                    header,
                    region: Some(region),
                    split_count,
                    reason: 0,
                }
                .into()
            }
            "report-split" => pdpb::ReportBatchSplitRequest {
                header,
                regions: self.parts(args)?,
            }
            .into(),
            other => return Err(format!("no command {other}").into()),
        })
    }

    /// Parses `region ID leader=STORE term=T`, with optional `range=a..b`, `epoch=CONF.VERSION`,
    /// `peers=ID@STORE,…`, `lags=STORE,…` and `down=STORE,…`. Omitted values come from the map.
    pub(super) fn region_heartbeat(
        &mut self,
        header: Option<pdpb::RequestHeader>,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<PdRequest, Box<dyn Error>> {
        let (region, leader) = self.descriptor(args)?;
        let term = args.take_key("term").unwrap_or("6").parse()?;
        let mut named = |key| {
            let named = args.take_key(key).unwrap_or("").to_owned();
            let is_named = |peer: &&Peer| {
                let mut stores = named.split(',');
                stores.any(|store| store == peer.store_id.to_string())
            };
            let peers = region.peers.iter().filter(is_named).copied();
            peers.collect::<Vec<_>>()
        };
        let (pending_peers, down) = (named("lags"), named("down"));
        let unresponsive = |peer| pdpb::PeerStats {
            peer: Some(peer),
            down_seconds: 5,
        };
        Ok(pdpb::RegionHeartbeatRequest {
            header,
            region: Some(region),
            leader,
            term,
            pending_peers,
            down_peers: down.into_iter().map(unresponsive).collect(),
            ..Default::default()
        }
        .into())
    }

    /// Parses `ID_a..b … epoch=CONF.VERSION`. Other fields come from the map.
    pub(super) fn parts(
        &mut self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Vec<Region>, Box<dyn Error>> {
        let epoch = args.take_key("epoch").unwrap_or("1.2").to_owned();
        let mut parts = Vec::new();
        while let Some(part) = args.next_pos() {
            let (id, range) = part.split_once('_').ok_or("ID_a..b is expected")?;
            parts.push(self.described(id.parse()?, Some(range), Some(&epoch))?);
        }
        Ok(parts)
    }

    pub(super) fn descriptor(
        &mut self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<(Region, Option<Peer>), Box<dyn Error>> {
        let id: u64 = args.next_pos().unwrap_or("1").parse()?;
        let (range, epoch) = (args.take_key("range"), args.take_key("epoch"));
        let mut region = self.described(id, range, epoch)?;
        if let Some(peers) = args.take_key("peers") {
            region.peers = peers.split(',').map(peer).collect::<Result<_, _>>()?;
        }
        let store: u64 = args.take_key("leader").unwrap_or("1").parse()?;
        let leader = region
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
            .copied();
        Ok((region, leader))
    }

    pub(super) fn described(
        &mut self,
        id: u64,
        range: Option<&str>,
        epoch: Option<&str>,
    ) -> Result<Region, Box<dyn Error>> {
        let leader = self.rig().await_leader();
        let map = self.rig().member(leader).unwrap().cluster().regions();
        let known = map.by_id(RegionId(id)).map(|region| (**region).clone());
        let mut region = known.unwrap_or_else(|| Region {
            id,
            region_epoch: Some(RegionEpoch {
                conf_ver: 1,
                version: 1,
            }),
            peers: (1..=3)
                .map(|store| Peer {
                    id: id * 100 + store,
                    store_id: store,
                    ..Peer::default()
                })
                .collect(),
            ..Region::default()
        });
        if let Some((start, end)) = range.map(|range| range.split_once("..").unwrap()) {
            (region.start_key, region.end_key) = (key_text::parse(start)?, key_text::parse(end)?);
        }
        if let Some((conf_ver, version)) = epoch.map(|epoch| epoch.split_once('.').unwrap()) {
            region.region_epoch = Some(RegionEpoch {
                conf_ver: conf_ver.parse()?,
                version: version.parse()?,
            });
        }
        Ok(region)
    }
}

/// Parses `ID@STORE`, with an optional role: `L`earner, `I`ncoming or `D`emoting.
fn peer(text: &str) -> Result<Peer, Box<dyn Error>> {
    let (id, store) = text.split_once('@').ok_or("ID@STORE is expected")?;
    let digits = store.trim_end_matches(char::is_alphabetic);
    let mut peer = Peer {
        id: id.parse()?,
        store_id: digits.parse()?,
        ..Peer::default()
    };
    peer.set_role(match &store[digits.len()..] {
        "L" => PeerRole::Learner,
        "I" => PeerRole::IncomingVoter,
        "D" => PeerRole::DemotingVoter,
        _ => PeerRole::Voter,
    });
    Ok(peer)
}
