//! Reports of a worker's regions on their way to the placement driver.
//!
//! *Why they wait*: a new leader of the placement drivers is told of all regions at once, more than the channel takes. It does
//! nothing for a region that it has not heard of.
//!
//! *Limits*: one report a region waits, the latest.
//!
//! *Next stop*: [`crate::pd::regions`].

use std::collections::BTreeMap;
use tokio::sync::mpsc::Sender;
use yadkv_proto::pdpb::RegionHeartbeatRequest;

/// A worker's end of the channel.
pub struct Reports {
    channel: Sender<RegionHeartbeatRequest>,
    waiting: BTreeMap<u64, RegionHeartbeatRequest>,
}

impl Reports {
    /// None waits.
    pub fn new(channel: Sender<RegionHeartbeatRequest>) -> Self {
        let waiting = BTreeMap::new();
        Self { channel, waiting }
    }

    /// Sends these and earlier ones, as far as there is room.
    pub fn send(&mut self, reports: impl IntoIterator<Item = RegionHeartbeatRequest>) {
        for report in reports {
            let region = report.region.as_ref().map_or(0, |region| region.id);
            self.waiting.insert(region, report);
        }
        while let Some(first) = self.waiting.first_entry()
            && let Ok(place) = self.channel.try_reserve()
        {
            place.send(first.remove());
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
    fn the_latest_report_of_each_region_goes_when_there_is_room() {
        let (channel, mut sent) = tokio::sync::mpsc::channel(1);
        let mut reports = Reports::new(channel);
        reports.send([(1, 5), (2, 5), (3, 5)].map(report));
        reports.send([report((2, 6))]);
        for expected in [(1, 5), (2, 6), (3, 5)] {
            assert_eq!(sent.try_recv(), Ok(report(expected)));
            reports.send([]);
        }
        assert!(sent.is_empty());
    }
}
