//! A client that reads the whole data set in key order, as fast as it can.

use super::KEY_BYTES;
use crate::Error;
use crate::keys::key_at;
use crate::targets::{Target, failed};
use crate::workload::{Request, Shape};

/// The approximate size of one call's result, which the client holds in memory.
const SLICE_BYTES: u64 = 16 << 20;

/// Scans until a call fails.
pub(super) async fn repeat(target: &dyn Target, shape: Shape) -> Error {
    let bytes = shape.records * (KEY_BYTES + shape.value_bytes as u64);
    let slices = bytes.div_ceil(SLICE_BYTES);
    // The records are spread evenly over all places.
    let width = u64::MAX / slices;
    loop {
        for slice in 0..slices {
            let request = Request::Scan {
                start: key_at(slice * width),
                end: key_at((slice + 1) * width),
                count: u32::MAX,
            };
            if let Err(kind) = target.call(0, request).await {
                return failed(target.name(), format!("scanning the data set: {kind}"));
            }
        }
    }
}
