//! The server's side of gRPC, which turns each call into a [`Request`] for a backend.

use crate::api::{Error, Range, Reply, Request, WriteId};
use crate::map::Map;
use crate::proto::{self, kv_server::Kv};
use tokio::sync::Mutex;
use tonic::{Response, Status};

/// Whatever answers the requests: a map in step 1, and a Raft node afterwards.
#[tonic::async_trait]
pub trait Backend: Send + Sync {
    async fn execute(&self, request: Request) -> Result<Reply, Error>;

    /// Receives an encoded Raft message.
    fn deliver(&self, _message: &str) -> Result<(), Error> {
        Err(Error::Invalid("this server does not run Raft".into()))
    }
}

#[tonic::async_trait]
impl Backend for Mutex<Map> {
    async fn execute(&self, request: Request) -> Result<Reply, Error> {
        let mut map = self.lock().await;
        if request.is_read() {
            map.read(&request)
        } else {
            map.write(&request)
        }
    }
}

pub struct Service {
    pub backend: Box<dyn Backend>,
}

type Call<T> = tonic::Request<T>;
type Outcome<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Kv for Service {
    async fn admin(&self, call: Call<proto::Text>) -> Outcome<proto::Text> {
        let request = Request::Admin(call.into_inner().text);
        let text = self.backend.execute(request).await?.into_text()?;
        Ok(Response::new(proto::Text { text }))
    }

    async fn get(&self, call: Call<proto::GetRequest>) -> Outcome<proto::GetResponse> {
        // TASK 1.3: serve a get
        let key = call.into_inner().key;
        let request = Request::Get { key };
        let value = self.backend.execute(request).await?.into_value()?;
        Ok(Response::new(proto::GetResponse { value }))
        // END TASK
    }

    async fn put(&self, call: Call<proto::PutRequest>) -> Outcome<proto::WriteResponse> {
        // TASK 1.3: serve a put
        let put = call.into_inner();
        let id = WriteId {
            client: put.client,
            sequence: put.sequence,
        };
        let request = Request::Put {
            id,
            key: put.key,
            value: put.value,
        };
        let previous = self.backend.execute(request).await?.into_value()?;
        Ok(Response::new(proto::WriteResponse { previous }))
        // END TASK
    }

    async fn delete(&self, call: Call<proto::DeleteRequest>) -> Outcome<proto::WriteResponse> {
        // TASK 1.3: serve a delete
        let delete = call.into_inner();
        let id = WriteId {
            client: delete.client,
            sequence: delete.sequence,
        };
        let request = Request::Delete {
            id,
            key: delete.key,
        };
        let previous = self.backend.execute(request).await?.into_value()?;
        Ok(Response::new(proto::WriteResponse { previous }))
        // END TASK
    }

    async fn scan(&self, call: Call<proto::ScanRequest>) -> Outcome<proto::ScanResponse> {
        // TASK 1.3: serve a scan
        let scan = call.into_inner();
        let range = Range {
            start: scan.start,
            end: scan.end,
        };
        let request = Request::Scan {
            range,
            limit: scan.limit,
        };
        let pairs = self.backend.execute(request).await?.into_pairs()?;
        Ok(Response::new(proto::ScanResponse { pairs }))
        // END TASK
    }

    async fn deliver(&self, call: Call<proto::Text>) -> Outcome<proto::Text> {
        self.backend.deliver(&call.into_inner().text)?;
        Ok(Response::new(proto::Text::default()))
    }
}
