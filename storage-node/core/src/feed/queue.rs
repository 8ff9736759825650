//! The undelivered items of a session, and their encoding as a response.
//!
//! A change is encoded once, without its span. The queues of all its watchers share those bytes, which
//! the [`Meter`] counts once, until the last queue lets go of them.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{self, WireType};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use yadkv_proto::feedpb::{Item, ItemKind, PollResponse};
use yadkv_proto::ts::Ts;

/// The field numbers of `PollResponse.items` and `Item.span`.
const ITEMS_FIELD: u32 = 1;
const SPAN_FIELD: u32 = 2;
/// The most that a response adds to an encoded item: a tag and a length, and the span's field.
const FRAMING_BYTES_MAX: usize = 17;

/// An item without its span.
pub(super) struct Encoded {
    pub(super) kind: ItemKind,
    pub(super) ts: Ts,
    body: Box<[u8]>,
}

impl Encoded {
    pub(super) fn new(item: &Item) -> Self {
        Self {
            kind: item.kind(),
            ts: Ts(item.ts),
            body: item.encode_to_vec().into(),
        }
    }

    /// Returns the memory of the item once the client has decoded it, which is more than it takes here.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Item>() + self.body.len()
    }

    /// Returns whether the item is a change or a row, rather than a marker.
    pub(super) fn is_event(&self) -> bool {
        matches!(
            self.kind,
            ItemKind::Change | ItemKind::DeleteRange | ItemKind::Row
        )
    }
}

/// Counts the memory of all items that any session holds.
#[derive(Clone, Default)]
pub(super) struct Meter(Arc<AtomicUsize>);

impl Meter {
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(super) fn share(&self, item: Encoded) -> SharedItem {
        self.0.fetch_add(item.bytes(), Relaxed);
        SharedItem(Arc::new(Metered {
            item,
            meter: self.clone(),
        }))
    }
}

#[derive(Clone)]
pub(super) struct SharedItem(Arc<Metered>);

impl SharedItem {
    pub(super) fn get(&self) -> &Encoded {
        &self.0.item
    }
}

struct Metered {
    item: Encoded,
    meter: Meter,
}

impl Drop for Metered {
    fn drop(&mut self) {
        self.meter.0.fetch_sub(self.item.bytes(), Relaxed);
    }
}

struct Queued {
    span: u64,
    item: SharedItem,
}

/// An encoded `PollResponse`.
pub(super) struct Response {
    pub(super) bytes: Bytes,
    /// The number of changes and rows in it.
    pub(super) events: u64,
}

#[derive(Default)]
pub(super) struct Queue {
    items: VecDeque<Queued>,
    bytes: usize,
    /// The number of `Resolved` items.
    checkpoints: usize,
}

impl Queue {
    /// Returns the size of the items, including those that other queues share.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the memory that the [`Meter`] does not count.
    pub(super) fn own_bytes(&self) -> usize {
        self.items.capacity() * size_of::<Queued>()
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoints > 0
    }

    pub(super) fn push(&mut self, span: u64, item: SharedItem) {
        self.bytes += item.get().bytes();
        self.checkpoints += usize::from(item.get().kind == ItemKind::Resolved);
        self.items.push_back(Queued { span, item });
    }

    /// Removes the oldest items, up to the one that reaches `page_bytes`, and encodes them with the other
    /// fields of `rest`.
    pub(super) fn respond(&mut self, page_bytes: usize, rest: &PollResponse) -> Response {
        let (count, length) = self.measure_page(page_bytes);
        let mut bytes = Vec::with_capacity(length + rest.encoded_len());
        let mut events = 0;
        for Queued { span, item } in self.items.drain(..count) {
            let item = item.get();
            self.bytes -= item.bytes();
            self.checkpoints -= usize::from(item.kind == ItemKind::Resolved);
            events += u64::from(item.is_event());
            // Protobuf allows a message's fields in any order.
            let length = item.body.len() + encoding::uint64::encoded_len(SPAN_FIELD, &span);
            encoding::encode_key(ITEMS_FIELD, WireType::LengthDelimited, &mut bytes);
            encoding::encode_varint(length as u64, &mut bytes);
            bytes.extend_from_slice(&item.body);
            encoding::uint64::encode(SPAN_FIELD, &span, &mut bytes);
        }
        rest.encode_raw(&mut bytes);
        if self.items.is_empty() {
            // A backlog may have left a large allocation.
            self.items.shrink_to(16);
        }
        Response {
            bytes: bytes.into(),
            events,
        }
    }

    /// Returns the number of items in the next page, and a bound of their encoded length.
    fn measure_page(&self, page_bytes: usize) -> (usize, usize) {
        let mut count = 0;
        let mut length = 0;
        let mut event_bytes = 0;
        for queued in &self.items {
            let item = queued.item.get();
            // The markers after the last event stay in its page. A consumer that needs longer for a page
            // than its session lasts would otherwise never learn how far it has got.
            if item.is_event() {
                if event_bytes >= page_bytes {
                    break;
                }
                event_bytes += item.bytes();
            }
            count += 1;
            length += item.body.len() + FRAMING_BYTES_MAX;
        }
        (count, length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed::items::{marker, pair};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pages_decode_to_the_queued_items_which_are_counted_once(
            changes: Vec<(u64, u64, Vec<u8>, Option<Vec<u8>>)>,
            page_bytes in 1..2000_usize,
        ) {
            let meter = Meter::default();
            let mut queues = [Queue::default(), Queue::default()];
            let mut expected = Vec::new();
            for (span, ts, key, value) in changes {
                let change = pair(ItemKind::Change, Ts(ts), key.into(), value.map(Bytes::from), None);
                for item in [change, marker(ItemKind::Resolved, Ts(ts))] {
                    let shared = meter.share(Encoded::new(&item));
                    for queue in &mut queues {
                        queue.push(span, shared.clone());
                    }
                    expected.push(Item { span, ..item });
                }
            }
            let rest = PollResponse { delay: "a delay".into(), ..PollResponse::default() };
            for queue in &mut queues {
                prop_assert_eq!(meter.bytes(), queue.bytes());
                let mut received = Vec::new();
                while queue.bytes() > 0 {
                    let page = PollResponse::decode(queue.respond(page_bytes, &rest).bytes)?;
                    prop_assert_eq!(&page.delay, &rest.delay);
                    prop_assert_eq!(page.items.last().map(Item::kind), Some(ItemKind::Resolved));
                    received.extend(page.items);
                }
                prop_assert_eq!(&received, &expected);
            }
            prop_assert_eq!(meter.bytes(), 0);
        }
    }
}
