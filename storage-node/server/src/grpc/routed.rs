//! Forwards calls to tonic services, each in its own task: health, snapshots and the
//! `UNIMPLEMENTED` fallback.

use super::Call;
use super::call::{ResponseStream, parse_timeout, with_deadline};
use super::messages::Chunks;
use futures::TryStreamExt;
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use tonic::codegen::http::Response;
use tonic::service::Routes;
use tower::ServiceExt;

impl Call {
    /// Serves the call with one of `routes`.
    pub fn route(self, routes: Routes) {
        tokio::spawn(forward(self, routes));
    }
}

/// Returns `None` if the call ends early.
async fn forward(call: Call, routes: Routes) -> Option<()> {
    let Call {
        request,
        mut respond,
    } = call;
    let timeout = parse_timeout(request.headers());
    let request = request.map(|body| StreamBody::new(Chunks(body).map_ok(Frame::data)));
    let routed = async {
        let Ok(response) = routes.oneshot(request).await;
        Ok(response)
    };
    let (head, mut body) = with_deadline(&mut respond, timeout, routed)
        .await?
        .into_parts();
    let is_all = body.is_end_stream();
    let stream = respond.send_response(Response::from_parts(head, ()), is_all);
    let mut responses = ResponseStream(stream.ok().filter(|_| !is_all)?);
    loop {
        let frame = match responses.unless_gone(body.frame()).await? {
            Some(Ok(frame)) => frame,
            ended => {
                responses.end(ended.transpose().map(drop));
                return Some(());
            }
        };
        match frame.into_data() {
            Ok(data) => responses.send(data).await?,
            Err(last) => return responses.0.send_trailers(last.into_trailers().ok()?).ok(),
        }
    }
}
