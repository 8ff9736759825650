//! The body of a gRPC response. Unlike tonic's, it sends the shared part of a message without copying it.

use crate::etcd_metrics::CallRecord;
use crate::method::Response;
use crate::unsent::counted;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body::{Body, Frame};
use hyper::HeaderMap;
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tonic::Status;
use yadkv_etcd_core::Code;
use yadkv_fair::Reservation;

/// The flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
/// The small messages of a stream that are ready together share a frame up to this size.
const COALESCE_BYTES: usize = 32 << 10;

pub(crate) struct Frames {
    /// It is gone once the trailers are ready.
    responses: Option<BoxStream<'static, Result<Response, Status>>>,
    reservation: Reservation,
    record: CallRecord,
    ready: VecDeque<Result<Frame<Bytes>, Status>>,
}

impl Frames {
    pub(crate) fn new(
        responses: BoxStream<'static, Result<Response, Status>>,
        reservation: Reservation,
        record: CallRecord,
    ) -> Self {
        Self {
            responses: Some(responses),
            reservation,
            record,
            ready: VecDeque::new(),
        }
    }

    /// Encodes a response that exists already, so that it counts as unread even if the transport never asks for it.
    pub(crate) fn encode_now(&mut self) {
        self.encode(&mut Context::from_waker(Waker::noop()));
    }

    /// Adds the frames of the next responses.
    fn encode(&mut self, context: &mut Context<'_>) {
        let mut buffer = Vec::new();
        let mut end = None;
        while buffer.len() < COALESCE_BYTES
            && let Some(responses) = &mut self.responses
            && let Poll::Ready(next) = responses.poll_next_unpin(context)
        {
            let Response { own, shared } = match next {
                Some(Ok(response)) => response,
                Some(Err(status)) => {
                    end = Some(status);
                    break;
                }
                None => {
                    end = Some(Status::ok(""));
                    break;
                }
            };
            let own_bytes = own.size();
            let Ok(length) =
                u32::try_from(own_bytes + shared.iter().map(Bytes::len).sum::<usize>())
            else {
                end = Some(Status::resource_exhausted("the response exceeds 4 GiB"));
                break;
            };
            self.record.on_sent(length);
            buffer.reserve(PREFIX_BYTES + own_bytes);
            buffer.push(0);
            buffer.extend(length.to_be_bytes());
            own.append_to(&mut buffer);
            let held = self.reservation.settle(own_bytes);
            if held.is_some() || !shared.is_empty() {
                let pieces = [counted(buffer, held)].into_iter().chain(shared);
                return self.ready.extend(pieces.map(Frame::data).map(Ok));
            }
        }
        if !buffer.is_empty() {
            // The transport may never ask for the response that is being built, which must then not keep its room.
            self.reservation.release();
            self.ready.push_back(Ok(Frame::data(buffer.into())));
        }
        if let Some(status) = end {
            self.responses = None;
            self.record.end_with(Code(status.code().into()));
            let mut trailers = HeaderMap::new();
            let added = status.add_header(&mut trailers);
            self.ready
                .push_back(added.map(|()| Frame::trailers(trailers)));
        }
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ready.is_empty() {
            self.encode(context);
        }
        match self.ready.pop_front() {
            None if self.responses.is_some() => Poll::Pending,
            next => Poll::Ready(next),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.responses.is_none() && self.ready.is_empty()
    }
}
