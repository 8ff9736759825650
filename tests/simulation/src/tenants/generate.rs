//! Generates requests from the protocol's definitions, so that a new field is attacked without a change here.
//!
//! A field's name says which kind of value it gets. Keys and timestamps are always set, and mostly valid, because
//! a request that is refused at once attacks nothing. Other fields are set now and then.

use super::{HOSTILE_PREFIXES, SECRET_BOUNDARY, concat};
use crate::random::Random;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use yadkv_proto::api::{GetPrevRegion, PdRequest, StoreRequest};
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::{
    accesspb, backuppb, codec, feedpb, keyspacepb, kvrpcpb, pdpb, recoverypb, yadkvpb,
};

/// The depth below which nested messages stay empty.
const DEPTH_MAX: usize = 4;
/// Above the limit of 8 KiB.
const LONG_KEY_BYTES: usize = 9000;
/// A longer TTL could hold back GC for up to an hour, as the manual says.
const TTL_MS_MAX: u64 = 1500;

/// All messages by their full names, such as `.kvrpcpb.Context`.
static MESSAGES: LazyLock<BTreeMap<String, DescriptorProto>> = LazyLock::new(|| {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/proto");
    let roots = [
        "kvrpcpb.proto",
        "pdpb.proto",
        "keyspacepb.proto",
        "feedpb.proto",
        "recoverypb.proto",
        "yadkvpb.proto",
    ];
    let mut messages = BTreeMap::new();
    for file in protox::compile(roots, [root])
        .expect("the definitions compile")
        .file
    {
        for message in &file.message_type {
            messages.insert(
                format!(".{}.{}", file.package(), message.name()),
                message.clone(),
            );
        }
    }
    messages
});

/// A type of request, and the function that decodes it.
pub(super) struct Call<R> {
    pub(super) message: &'static str,
    decode: fn(&[u8]) -> Result<R, prost::DecodeError>,
}

macro_rules! calls {
    ($($package:ident :: $message:ident,)*) => {
        &[$(Call {
            message: concat!(".", stringify!($package), ".", stringify!($message)),
            decode: |bytes| $package::$message::decode(bytes).map(Into::into),
        }),*]
    };
}

pub(super) const STORE_CALLS: &[Call<StoreRequest>] = calls! {
    kvrpcpb::RawGetRequest, kvrpcpb::RawBatchGetRequest, kvrpcpb::RawPutRequest, kvrpcpb::RawBatchPutRequest,
    kvrpcpb::RawDeleteRequest, kvrpcpb::RawBatchDeleteRequest, kvrpcpb::RawDeleteRangeRequest,
    kvrpcpb::RawScanRequest, kvrpcpb::RawBatchScanRequest, kvrpcpb::RawGetKeyTtlRequest,
    kvrpcpb::RawCasRequest, kvrpcpb::RawChecksumRequest, kvrpcpb::GetRequest, kvrpcpb::BatchGetRequest,
    kvrpcpb::ScanRequest, kvrpcpb::ScanLockRequest, kvrpcpb::MvccGetByKeyRequest,
    kvrpcpb::MvccGetByStartTsRequest, kvrpcpb::PrewriteRequest, kvrpcpb::CommitRequest,
    kvrpcpb::BatchRollbackRequest, kvrpcpb::CleanupRequest, kvrpcpb::CheckTxnStatusRequest,
    kvrpcpb::CheckSecondaryLocksRequest, kvrpcpb::ResolveLockRequest, kvrpcpb::TxnHeartBeatRequest,
    kvrpcpb::DeleteRangeRequest, kvrpcpb::PessimisticLockRequest, kvrpcpb::PessimisticRollbackRequest,
    kvrpcpb::SplitRegionRequest, yadkvpb::CheckRegionRequest, yadkvpb::SweepRequest, yadkvpb::ExportRequest,
    yadkvpb::FenceRequest, yadkvpb::IngestRequest, backuppb::TaskRequest, recoverypb::RecoverRequest,
    recoverypb::WitnessRequest,
    feedpb::PollRequest, kvrpcpb::UnsafeDestroyRangeRequest, kvrpcpb::StoreSafeTsRequest,
    kvrpcpb::GetHealthFeedbackRequest,
};

pub(super) const PD_CALLS: &[Call<PdRequest>] = calls! {
    pdpb::GetMembersRequest, pdpb::GetClusterInfoRequest, pdpb::TsoRequest, pdpb::BootstrapRequest,
    pdpb::IsBootstrappedRequest, pdpb::AllocIdRequest, pdpb::GetStoreRequest, pdpb::PutStoreRequest,
    pdpb::GetAllStoresRequest, pdpb::StoreHeartbeatRequest, pdpb::RegionHeartbeatRequest,
    pdpb::AskBatchSplitRequest, pdpb::ReportBatchSplitRequest, pdpb::GetRegionRequest,
    pdpb::GetRegionByIdRequest, pdpb::ScanRegionsRequest, pdpb::BatchScanRegionsRequest,
    pdpb::QueryRegionRequest, keyspacepb::LoadKeyspaceRequest, keyspacepb::LoadKeyspaceByIdRequest,
    keyspacepb::GetAllKeyspacesRequest, keyspacepb::LookupKeyspaceRequest,
    keyspacepb::UpdateKeyspaceStateRequest, yadkvpb::MakeKeyspaceRequest, yadkvpb::ShareSettingsRequest,
    yadkvpb::SetRuleRequest, yadkvpb::RemoveRuleRequest, yadkvpb::JoinMemberRequest,
    pdpb::GetGcSafePointRequest, pdpb::UpdateGcSafePointRequest, pdpb::GetMinTsRequest,
    pdpb::ScatterRegionRequest, pdpb::SplitRegionsRequest, pdpb::SplitAndScatterRegionsRequest,
    pdpb::GetOperatorRequest, yadkvpb::ClaimV1Request, yadkvpb::ReportWaitsRequest,
    yadkvpb::ReportResolvedRequest, pdpb::UpdateServiceGcSafePointRequest, pdpb::GetGcStateRequest,
    pdpb::GetAllKeyspacesGcStatesRequest, pdpb::AdvanceTxnSafePointRequest, pdpb::AdvanceGcSafePointRequest,
    pdpb::SetGcBarrierRequest, pdpb::DeleteGcBarrierRequest, yadkvpb::GetMetadataRequest,
    yadkvpb::GetJobsRequest, yadkvpb::SaveJobRequest, yadkvpb::SetScheduleRequest,
    recoverypb::SyncMetadataRequest, recoverypb::RemoveLostStoreRequest, yadkvpb::DeleteKeyspaceRequest,
    accesspb::GetAccessRequest, accesspb::ChangeAccessRequest, yadkvpb::ReportFrontRequest,
};

/// The values from which one request is made.
pub(super) struct Generator<'a> {
    pub(super) random: &'a mut Random,
    /// The prefix of most of its keys.
    pub(super) home: Bytes,
    pub(super) context: Context,
    pub(super) header: RequestHeader,
    /// The latest timestamps of the tenant and its victim.
    pub(super) timestamps: Vec<u64>,
    /// The ids of the victim's regions, and of PD's latest allocation.
    pub(super) ids: Vec<u64>,
}

/// Returns one of the few keys that the tenant uses under a prefix.
pub(super) fn own_key(random: &mut Random, home: &[u8]) -> Bytes {
    concat(home, &[b'0' + random.below(10) as u8])
}

impl Generator<'_> {
    pub(super) fn store_request(&mut self, call: &Call<StoreRequest>) -> StoreRequest {
        let is_routing = call.message.contains("Fence") || call.message.contains("Poll");
        self.request(call, is_routing)
    }

    pub(super) fn pd_request(&mut self, call: &Call<PdRequest>) -> PdRequest {
        match self.request(call, true) {
            PdRequest::GetRegion(lookup) if self.random.chance(500) => GetPrevRegion(lookup).into(),
            request => request,
        }
    }

    /// `is_routing` says whether the request takes its keys in the encoding of region boundaries.
    fn request<R>(&mut self, call: &Call<R>, is_routing: bool) -> R {
        (call.decode)(&self.message(call.message, is_routing, 0)).expect("the encoding is valid")
    }

    fn message(&mut self, name: &str, is_routing: bool, depth: usize) -> Vec<u8> {
        match name {
            ".kvrpcpb.Context" => return self.context.encode_to_vec(),
            ".pdpb.RequestHeader" => return self.header.encode_to_vec(),
            _ => {}
        }
        let mut encoded = Vec::new();
        let Some(message) = MESSAGES.get(name).filter(|_| depth < DEPTH_MAX) else {
            return encoded;
        };
        for field in &message.field {
            let count = if !is_essential(field) && !self.random.chance(150) {
                0
            } else if field.label() == Label::Repeated {
                self.random.pick(&[0, 1, 1, 1, 2, 2, 3, 20])
            } else {
                1
            };
            for _ in 0..count {
                self.field(field, is_routing, depth, &mut encoded);
            }
        }
        encoded
    }

    fn field(
        &mut self,
        field: &FieldDescriptorProto,
        is_routing: bool,
        depth: usize,
        encoded: &mut Vec<u8>,
    ) {
        let tag = field.number() as u32;
        let content = match field.r#type() {
            Type::Message => self.message(field.type_name(), is_routing, depth + 1),
            Type::Bytes if is_key(field) && is_routing => codec::encode(&self.key()).to_vec(),
            Type::Bytes if is_key(field) => self.key().to_vec(),
            Type::Bytes | Type::String => {
                self.random.pick(&["", "a", "b", "blog", "a@blog"]).into()
            }
            Type::Bool | Type::Enum | Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 => {
                encode_key(tag, WireType::Varint, encoded);
                return encode_varint(self.number(field), encoded);
            }
            // Only statistics have the other types.
            _ => return,
        };
        encode_key(tag, WireType::LengthDelimited, encoded);
        encode_varint(content.len() as u64, encoded);
        encoded.extend(content);
    }

    fn key(&mut self) -> Bytes {
        match self.random.below(100) {
            0 => Bytes::new(),
            1 => self.home.clone(),
            2 => concat(&self.home, &[b'z'; LONG_KEY_BYTES]),
            3 => Bytes::from_static(self.random.pick(&[SECRET_BOUNDARY, b"x\0\0\0pEVE1"])),
            4 => Bytes::from_static(self.random.pick(&[
                &b"x\0\0\x02"[..],
                b"x\0\0\0p",
                b"x\0\0\0",
                b"y",
            ])),
            5 | 6 => {
                let home = self.random.pick(&HOSTILE_PREFIXES);
                own_key(self.random, home)
            }
            _ => own_key(self.random, &self.home),
        }
    }

    fn number(&mut self, field: &FieldDescriptorProto) -> u64 {
        let name = field.name();
        if name == "ttl" || name == "ttl_seconds" {
            self.random.below(3)
        } else if name.contains("ttl") || name.contains("timeout") {
            self.random.below(TTL_MS_MAX)
        } else if is_timestamp(field) && self.random.chance(950) {
            self.random.pick(&self.timestamps)
        } else if name.ends_with("id") || name.ends_with("ids") {
            self.random.pick(&self.ids) + self.random.pick(&[0, 0, 1, 2])
        } else if matches!(field.r#type(), Type::Bool | Type::Enum) {
            self.random.below(7)
        } else {
            self.random.pick(&[0, 1, 1, 2, 100, u64::MAX])
        }
    }
}

fn is_key(field: &FieldDescriptorProto) -> bool {
    let name = field.name();
    let is_named = name.contains("key")
        || ["primary", "primary_lock", "secondaries", "start", "end"].contains(&name);
    field.r#type() == Type::Bytes && is_named
}

fn is_timestamp(field: &FieldDescriptorProto) -> bool {
    let endings = ["ts", "version", "safe_point", "token", "until"];
    field.r#type() == Type::Uint64 && endings.iter().any(|ending| field.name().ends_with(ending))
}

fn is_essential(field: &FieldDescriptorProto) -> bool {
    const NAMES: [&str; 17] = [
        "context",
        "header",
        "mutations",
        "pairs",
        "ranges",
        "fence",
        "job",
        "spec",
        "local",
        "id",
        "revision",
        "subscribe",
        "limit",
        "count",
        "lock_ttl",
        "barrier_id",
        "region_id",
    ];
    const OPTIONAL: [&str; 4] = [
        "secondaries",
        "for_update_ts",
        "max_commit_ts",
        "min_commit_ts",
    ];
    let name = field.name();
    NAMES.contains(&name) || ((is_key(field) || is_timestamp(field)) && !OPTIONAL.contains(&name))
}
