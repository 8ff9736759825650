//! Sends a [`PdRequest`] or a [`StoreRequest`] as a unary gRPC call.
//!
//! The generated clients compile tonic's whole call path once for each method. Here all methods
//! share one copy, which sees a request as a trait object and a response as bytes.

use super::buffers;
use crate::api::{
    GetPrevRegionResponse, GetRegionById, PdRequest, PdResponse, StoreRequest, StoreResponse,
};
use bytes::{Buf, Bytes};
use prost::Message;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxFuture;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Defines the function that sends the listed requests. An entry may name the field that holds the
/// request's message, and a constructor that wraps the response's message.
macro_rules! methods {
    (
        $(#[$doc:meta])*
        $function:ident($request:ident) -> $response:ident, $methods:ident {
            $($name:ident $(.$field:tt)? => $path:literal $(as $wrap:ident)?,)*
        }
    ) => {
        #[cfg(test)]
        const $methods: &[(&str, &str)] = &[$((stringify!($name), $path)),*];

        $(#[$doc])*
        pub fn $function(channel: Channel, request: $request) -> BoxFuture<$response, Status> {
            let call: Call<$response> = match request {
                $($request::$name(request) => Call {
                    path: $path,
                    request: Box::new(request $(.$field)?),
                    decode: |bytes| Message::decode(bytes) $(.map($wrap))? .map($response::$name),
                },)*
                other => {
                    let status = Status::unimplemented(format!("{} is not sent as a unary call", other.name()));
                    return Box::pin(std::future::ready(Err(status)));
                }
            };
            Box::pin(call.send(channel))
        }
    };
}

methods! {
    /// Calls a PD member.
    call_pd(PdRequest) -> PdResponse, PD_METHODS {
        GetMembers => "/pdpb.PD/GetMembers",
        GetClusterInfo => "/pdpb.PD/GetClusterInfo",
        Bootstrap => "/pdpb.PD/Bootstrap",
        IsBootstrapped => "/pdpb.PD/IsBootstrapped",
        AllocId => "/pdpb.PD/AllocID",
        GetStore => "/pdpb.PD/GetStore",
        PutStore => "/pdpb.PD/PutStore",
        GetAllStores => "/pdpb.PD/GetAllStores",
        StoreHeartbeat => "/pdpb.PD/StoreHeartbeat",
        AskBatchSplit => "/pdpb.PD/AskBatchSplit",
        ReportBatchSplit => "/pdpb.PD/ReportBatchSplit",
        GetRegion => "/pdpb.PD/GetRegion",
        GetRegionById => "/pdpb.PD/GetRegionByID" as GetRegionById,
        GetPrevRegion.0 => "/pdpb.PD/GetPrevRegion" as GetPrevRegionResponse,
        ScanRegions => "/pdpb.PD/ScanRegions",
        BatchScanRegions => "/pdpb.PD/BatchScanRegions",
        GetGcSafePoint => "/pdpb.PD/GetGCSafePoint",
        UpdateGcSafePoint => "/pdpb.PD/UpdateGCSafePoint",
        GetMinTs => "/pdpb.PD/GetMinTS",
        ScatterRegion => "/pdpb.PD/ScatterRegion",
        GetOperator => "/pdpb.PD/GetOperator",
        SplitRegions => "/pdpb.PD/SplitRegions",
        SplitAndScatterRegions => "/pdpb.PD/SplitAndScatterRegions",
        GetGcState => "/pdpb.PD/GetGCState",
        DeleteGcBarrier => "/pdpb.PD/DeleteGCBarrier",
        UpdateServiceGcSafePoint => "/pdpb.PD/UpdateServiceGCSafePoint",
        LoadKeyspace => "/keyspacepb.Keyspace/LoadKeyspace",
        UpdateKeyspaceState => "/keyspacepb.Keyspace/UpdateKeyspaceState",
        MakeKeyspace => "/yadkvpb.Placement/MakeKeyspace",
        ClaimV1 => "/yadkvpb.Placement/ClaimV1",
        SetRule => "/yadkvpb.Placement/SetRule",
        ShareSettings => "/yadkvpb.Placement/ShareSettings",
        ReportFront => "/yadkvpb.Placement/ReportFront",
        ReportWaits => "/yadkvpb.Placement/ReportWaits",
        ReportResolved => "/yadkvpb.Placement/ReportResolved",
        GetMetadata => "/yadkvpb.Placement/GetMetadata",
        GetJobs => "/yadkvpb.Placement/GetJobs",
        SaveJob => "/yadkvpb.Placement/SaveJob",
        SyncMetadata => "/yadkvpb.Placement/SyncMetadata",
        RemoveLostStore => "/yadkvpb.Placement/RemoveLostStore",
        SetSchedule => "/yadkvpb.Placement/SetSchedule",
        GetAccess => "/yadkvpb.Placement/GetAccess",
        ChangeAccess => "/yadkvpb.Placement/ChangeAccess",
    }
}

methods! {
    /// Calls a store with a request that the `BatchCommands` stream cannot carry.
    call_store(StoreRequest) -> StoreResponse, STORE_METHODS {
        RawGetKeyTtl => "/tikvpb.Tikv/RawGetKeyTTL",
        RawCompareAndSwap => "/tikvpb.Tikv/RawCompareAndSwap",
        RawChecksum => "/tikvpb.Tikv/RawChecksum",
        MvccGetByKey => "/tikvpb.Tikv/MvccGetByKey",
        MvccGetByStartTs => "/tikvpb.Tikv/MvccGetByStartTs",
        SplitRegion => "/tikvpb.Tikv/SplitRegion",
        UnsafeDestroyRange => "/tikvpb.Tikv/UnsafeDestroyRange",
        GetStoreSafeTs => "/tikvpb.Tikv/GetStoreSafeTS",
        CheckRegion => "/yadkvpb.Operations/CheckRegion",
        Export => "/yadkvpb.Operations/Export",
        Fence => "/yadkvpb.Operations/Fence",
        Ingest => "/yadkvpb.Operations/Ingest",
        RunTask => "/yadkvpb.Operations/RunTask",
        Recover => "/yadkvpb.Operations/Recover",
        Witness => "/yadkvpb.Operations/Witness",
        PollFeed => "/feedpb.Feed/Poll",
    }
}

struct Call<Response> {
    path: &'static str,
    request: Box<dyn AnyMessage>,
    decode: fn(Bytes) -> Result<Response, prost::DecodeError>,
}

impl<Response> Call<Response> {
    async fn send(self, channel: Channel) -> Result<Response, Status> {
        // Each request has its own limit on the size of its response.
        let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        if let Err(error) = client.ready().await {
            return Err(Status::unknown(format!(
                "the connection is not ready: {error}"
            )));
        }
        let path = PathAndQuery::from_static(self.path);
        let response = client
            .unary(Request::new(self.request), path, AnyCodec)
            .await?;
        (self.decode)(response.into_inner()).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The part of [`Message`] that a trait object can offer.
trait AnyMessage: Send + Sync {
    fn write(&self, buffer: &mut EncodeBuf<'_>);
}

impl<T: Message> AnyMessage for T {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.reserve(self.encoded_len());
        self.encode_raw(buffer);
    }
}

struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = Box<dyn AnyMessage>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = Box<dyn AnyMessage>;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        // This shares the buffer's memory instead of copying it.
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_goes_to_the_unary_method_of_its_name() {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/proto");
        let files = ["pdpb", "keyspacepb", "yadkvpb", "tikvpb", "feedpb"];
        let files = files.map(|file| format!("{file}.proto"));
        let mut served = Vec::new();
        for file in protox::compile(files, [root]).expect("valid files").file {
            for service in &file.service {
                for method in &service.method {
                    if !method.client_streaming() && !method.server_streaming() {
                        let (package, service) = (file.package(), service.name());
                        served.push(format!("/{package}.{service}/{}", method.name()));
                    }
                }
            }
        }
        for (name, path) in [PD_METHODS, STORE_METHODS].concat() {
            assert!(served.iter().any(|one| one == path), "{path} is not served");
            let method = if name == "PollFeed" { "Poll" } else { name };
            let ending = format!("/{}", method.to_lowercase());
            assert!(
                path.to_lowercase().ends_with(&ending),
                "{name} goes to {path}"
            );
        }
    }
}
