//! Runs a node with a real clock, disk and network. One thread owns the node, and repeats a round:
//! take the inputs, save, send, answer.
// FILE OF STEP 2

use crate::api::{Error, Reply, Request, decode, encode};
use crate::message::{Message, NodeId};
use crate::net::Listener;
use crate::node::{Node, Ticket};
use crate::raft::Raft;
use crate::service::Backend;
use crate::transport::{GROUP_SIZE, Grpc};
use crate::{disk, proto};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};

const TICK: Duration = Duration::from_millis(100);
/// A full queue drops messages, and refuses requests as unavailable.
const QUEUE_LENGTH: usize = 256;
/// A request that waits longer fails as unavailable, so that its client tries another node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

type Caller = oneshot::Sender<Result<Reply, Error>>;

enum Input {
    Message(Message),
    Request { request: Request, caller: Caller },
}

struct Inbox(mpsc::Sender<Input>);

impl Inbox {
    fn push(&self, input: Input) -> Result<(), Error> {
        let queued = self.0.try_send(input);
        queued.map_err(|_| Error::Unavailable("the node is overloaded".into()))
    }
}

#[tonic::async_trait]
impl Backend for Inbox {
    async fn execute(&self, request: Request) -> Result<Reply, Error> {
        let (caller, answer) = oneshot::channel();
        self.push(Input::Request { request, caller })?;
        match timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(result)) => result,
            _ => Err(Error::Unavailable("no majority answered in time".into())),
        }
    }

    fn deliver(&self, message: &str) -> Result<(), Error> {
        self.push(Input::Message(decode(message)?))
    }
}

/// Runs node `id` of the group in a folder, until its disk or its server fails. It blocks while it
/// saves, so it belongs on the main thread, where it holds up no other task.
pub async fn run(
    group: &Path,
    id: NodeId,
    build: &dyn Fn(Raft) -> Box<dyn Node>,
) -> io::Result<()> {
    let folder = group.join(id.to_string());
    let listener = Listener::open(&folder)?;
    let mut saved = disk::load(&folder)?;
    let mut raft = Raft::new(id, GROUP_SIZE, fastrand::u64(..));
    raft.restore(saved.clone());

    // Each peer has its own queue, so that a slow one does not delay the other.
    let mut peers = BTreeMap::new();
    for peer in &raft.peers {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        tokio::spawn(forward(Grpc::new(group), receiver));
        peers.insert(*peer, sender);
    }
    let (sender, mut inbox) = mpsc::channel(QUEUE_LENGTH);
    let mut server = tokio::spawn(listener.serve(Box::new(Inbox(sender))));
    let mut clock = interval(TICK);
    // A burst of ticks after a stall would start an election before the heartbeats are read.
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut node = build(raft);
    let mut callers: BTreeMap<Ticket, Caller> = BTreeMap::new();
    let mut ticket = 0;
    let mut shown = String::new();
    loop {
        let mut inputs = Vec::new();
        tokio::select! {
            _ = clock.tick() => node.raft().tick(),
            _ = inbox.recv_many(&mut inputs, QUEUE_LENGTH) => {}
            result = &mut server => return result?,
        }
        for input in inputs {
            match input {
                Input::Message(message) => node.raft().step(message),
                Input::Request { request, caller } => {
                    ticket += 1;
                    if let Err(error) = node.submit(ticket, request) {
                        reply(caller, Err(error));
                    } else {
                        callers.insert(ticket, caller);
                    }
                }
            }
        }

        // A vote or an acceptance is a promise, so it is on disk before anyone hears of it.
        let raft = node.raft();
        let durable = raft.durable();
        if durable != saved {
            disk::save(&folder, &durable)?;
            saved = durable;
        }
        for message in raft.outbox.drain(..) {
            if let Some(queue) = peers.get(&message.to) {
                // Raft repeats what a full queue drops.
                let _ = queue.try_send(message);
            }
        }
        let status = format!("n{id} is {} in term {}", raft.role_name(), raft.term);
        if status != shown {
            println!("{status}");
            shown = status;
        }
        for answer in node.poll() {
            if let Some(caller) = callers.remove(&answer.ticket) {
                reply(caller, answer.result);
            }
        }
    }
}

fn reply(caller: Caller, result: Result<Reply, Error>) {
    // A caller that has timed out no longer listens.
    let _ = caller.send(result);
}

async fn forward(mut grpc: Grpc, mut queue: mpsc::Receiver<Message>) {
    while let Some(message) = queue.recv().await {
        // A failure to reach a peer is one more lost message, which Raft expects.
        if let Ok(mut connection) = grpc.connection("", message.to) {
            let text = encode(&message);
            let _ = connection.deliver(proto::Text { text }).await;
        }
    }
}
