//! Counters, which are signed 64-bit integers in decimal text, so that every client can read them.

use crate::extensionpb::CounterStep;
pub use crate::extensionpb::counter_step::Operation;
use bytes::Bytes;

/// The reason why a counter stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CounterError {
    #[error("its value is no decimal 64-bit integer: put one, or use another key")]
    NotANumber,
    #[error("its value would overflow a signed 64-bit integer")]
    Overflow,
}

impl From<Operation> for CounterStep {
    fn from(operation: Operation) -> Self {
        Self {
            operation: Some(operation),
        }
    }
}

pub fn encode(number: i64) -> Bytes {
    number.to_string().into()
}

/// Returns the counter after some operations on a stored value. Without both, it is 0.
pub fn apply(
    stored: Option<&[u8]>,
    operations: impl IntoIterator<Item = Operation>,
) -> Result<i64, CounterError> {
    let parse = |text| str::from_utf8(text).ok()?.parse::<i64>().ok();
    let mut number = stored
        .map(|text| parse(text).ok_or(CounterError::NotANumber))
        .transpose()?;
    for operation in operations {
        number = Some(match operation {
            Operation::Add(amount) => number
                .unwrap_or(0)
                .checked_add(amount)
                .ok_or(CounterError::Overflow)?,
            Operation::Min(operand) => number.unwrap_or(operand).min(operand),
            Operation::Max(operand) => number.unwrap_or(operand).max(operand),
        });
    }
    Ok(number.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{Add, Max, Min};

    #[test]
    fn operations_apply_in_order_to_a_number_or_to_nothing() {
        assert_eq!(apply(None, [Add(-3)]), Ok(-3));
        assert_eq!(apply(None, [Min(7), Add(1)]), Ok(8));
        assert_eq!(apply(None, [Max(-7)]), Ok(-7));
        assert_eq!(apply(Some(b"10"), [Add(5), Min(12), Max(3)]), Ok(12));
        assert_eq!(
            apply(Some(&encode(i64::MAX)), [Add(1), Add(-1)]),
            Err(CounterError::Overflow)
        );
        for text in [
            &b""[..],
            b"1.5",
            b" 1",
            b"1\n",
            b"9223372036854775808",
            b"\xff",
        ] {
            assert_eq!(apply(Some(text), [Max(0)]), Err(CounterError::NotANumber));
        }
    }
}
