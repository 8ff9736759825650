//! Buffers a worker's region heartbeats while the channel to PD is full, keeping the latest of each
//! region.
//!
//! A new PD leader needs a heartbeat from every region before it schedules that region, and the
//! burst exceeds the channel's capacity.

use std::collections::BTreeMap;
use tokio::sync::mpsc::Sender;
use yadkv_proto::pdpb::RegionHeartbeatRequest;

pub struct HeartbeatBuffer {
    channel: Sender<RegionHeartbeatRequest>,
    waiting: BTreeMap<u64, RegionHeartbeatRequest>,
}

impl HeartbeatBuffer {
    pub fn new(channel: Sender<RegionHeartbeatRequest>) -> Self {
        let waiting = BTreeMap::new();
        Self { channel, waiting }
    }

    /// Sends as many new and buffered heartbeats as the channel accepts.
    pub fn send(&mut self, reports: impl IntoIterator<Item = RegionHeartbeatRequest>) {
        for report in reports {
            let region = report.region.as_ref().map_or(0, |region| region.id);
            self.waiting.insert(region, report);
        }
        while let Some(first) = self.waiting.first_entry()
            && let Ok(permit) = self.channel.try_reserve()
        {
            permit.send(first.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::metapb::Region;

    fn report((id, term): (u64, u64)) -> RegionHeartbeatRequest {
        let region = Some(Region {
            id,
            ..Region::default()
        });
        RegionHeartbeatRequest {
            region,
            term,
            ..Default::default()
        }
    }

    #[test]
    fn sends_the_latest_heartbeat_of_each_region() {
        let (channel, mut sent) = tokio::sync::mpsc::channel(1);
        let mut reports = HeartbeatBuffer::new(channel);
        reports.send([(1, 5), (2, 5), (3, 5)].map(report));
        reports.send([report((2, 6))]);
        for expected in [(1, 5), (2, 6), (3, 5)] {
            assert_eq!(sent.try_recv(), Ok(report(expected)));
            reports.send([]);
        }
        assert!(sent.is_empty());
    }
}
