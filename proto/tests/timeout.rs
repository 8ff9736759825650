//! The parser of the header `grpc-timeout`.

use proptest::prelude::*;
use std::time::Duration;
use yadkv_proto::overload::parse_timeout;

fn time(text: &str) -> Option<Duration> {
    parse_timeout(text.as_bytes())
}

proptest! {
    #[test]
    fn a_timeout_is_up_to_eight_digits_and_a_unit(count in 0..100_000_000_u64, other in "[-+ 0-9HSmx]{0,11}") {
        let nanos = [3_600_000_000_000, 60_000_000_000, 1_000_000_000, 1_000_000, 1000, 1];
        for (unit, nanos) in "HMSmun".chars().zip(nanos) {
            let read = time(&format!("{count}{unit}")).map(|time| time.as_nanos());
            prop_assert_eq!(read, Some(u128::from(count) * nanos));
        }
        let digits = other.strip_suffix(['H', 'S', 'm']).unwrap_or("x");
        let is_one = (1..=8).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
        prop_assert_eq!(time(&other).is_some(), is_one);
    }
}
