//! The gRPC service for incoming snapshots.

use super::receive::IncomingSnapshots;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use yadkv_proto::id::RegionId;
use yadkv_proto::yadkvpb::transport_server::Transport;
use yadkv_proto::yadkvpb::{Frame, FrameEnd, SnapshotChunk, SnapshotEnd, SnapshotOffer};

pub struct SnapshotService {
    pub incoming: IncomingSnapshots,
    /// Ends the streams when the node stops.
    pub stop: CancellationToken,
}

#[tonic::async_trait]
impl Transport for SnapshotService {
    async fn offer_snapshot(
        &self,
        request: Request<SnapshotOffer>,
    ) -> Result<Response<SnapshotEnd>, Status> {
        let offer = request.into_inner();
        let admitted = self
            .incoming
            .admit(RegionId(offer.region_id), offer.is_repair);
        let refusal = admitted.err().unwrap_or_default();
        Ok(Response::new(SnapshotEnd { refusal }))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotEnd>, Status> {
        let end = tokio::select! {
            end = self.incoming.accept(request.into_inner()) => end?,
            () = self.stop.cancelled() => return Err(Status::unavailable("the store is shutting down")),
        };
        Ok(Response::new(end))
    }

    async fn deliver(&self, _: Request<Streaming<Frame>>) -> Result<Response<FrameEnd>, Status> {
        let reason = "Raft messages over gRPC are no longer supported; upgrade the sending store";
        Err(Status::unimplemented(reason))
    }
}
