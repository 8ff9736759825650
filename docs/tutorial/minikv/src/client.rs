//! The client's side of gRPC, which turns a [`Request`] into a call to one server.

use crate::api::{Error, Reply, Request};
use crate::net::Connection;
use crate::proto;

/// Sends a request once, and waits for the reply.
pub async fn send(connection: &mut Connection, request: Request) -> Result<Reply, Error> {
    match request {
        Request::Admin(text) => {
            let response = connection.admin(proto::Text { text }).await?;
            Ok(Reply::Admin(response.into_inner().text))
        }
        Request::Get { key } => {
            // TASK 1.4: send a get
            let response = connection.get(proto::GetRequest { key }).await?;
            Ok(Reply::Value(response.into_inner().value))
            // END TASK
        }
        Request::Put { id, key, value } => {
            // TASK 1.4: send a put
            let put = proto::PutRequest {
                key,
                value,
                client: id.client,
                sequence: id.sequence,
            };
            let response = connection.put(put).await?;
            Ok(Reply::Value(response.into_inner().previous))
            // END TASK
        }
        Request::Delete { id, key } => {
            // TASK 1.4: send a delete
            let delete = proto::DeleteRequest {
                key,
                client: id.client,
                sequence: id.sequence,
            };
            let response = connection.delete(delete).await?;
            Ok(Reply::Value(response.into_inner().previous))
            // END TASK
        }
        Request::Scan { range, limit } => {
            // TASK 1.4: send a scan
            let scan = proto::ScanRequest {
                start: range.start,
                end: range.end,
                limit,
            };
            let response = connection.scan(scan).await?;
            Ok(Reply::Pairs(response.into_inner().pairs))
            // END TASK
        }
    }
}
