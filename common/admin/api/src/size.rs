//! Lossless serialization of the settings that are byte sizes, for `#[serde(with = "…")]`.
//!
//! A reported value can be pasted into a configuration file. `ByteSize` itself would round
//! 1,000,001 bytes to 976.6 KiB.

use bytesize::ByteSize;
use serde::{Deserialize, Deserializer, Serializer};

const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

pub fn serialize<S: Serializer>(size: &ByteSize, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&show(*size))
}

/// Accepts a number of bytes, or a string with a unit.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ByteSize, D::Error> {
    ByteSize::deserialize(deserializer)
}

/// Formats a size in the largest unit that divides it, such as `256MiB`.
pub fn show(size: ByteSize) -> String {
    let (mut amount, mut unit) = (size.as_u64(), 0);
    while amount > 0 && amount.is_multiple_of(1024) && unit + 1 < UNITS.len() {
        amount /= 1024;
        unit += 1;
    }
    format!("{amount}{}", UNITS[unit])
}

/// The same format for a field that is a plain number of bytes.
pub mod as_u64 {
    use bytesize::ByteSize;
    use serde::{Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        super::serialize(&ByteSize::b(*bytes), serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        super::deserialize(deserializer).map(|size| size.as_u64())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_trip() {
        for (bytes, shown) in [
            (0, "0B"),
            (1_000_001, "1000001B"),
            (1536, "1536B"),
            (64 << 10, "64KiB"),
            (256 << 20, "256MiB"),
            (1 << 50, "1024TiB"),
            (u64::MAX, "18446744073709551615B"),
        ] {
            assert_eq!(show(ByteSize::b(bytes)), shown);
            assert_eq!(shown.parse::<ByteSize>().unwrap(), ByteSize::b(bytes));
        }
    }
}
