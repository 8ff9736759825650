//! Passes a response on without losing what this release does not know.

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::ops::Deref;

/// A value that is serialized exactly as it was received. The fields of a newer server stay, and those that an
/// older one lacks stay absent. It is read-only, so that the two forms cannot diverge.
#[derive(Clone, Debug, Default)]
pub struct Verbatim<T> {
    value: T,
    /// `None` for a value that this process has built.
    received: Option<Value>,
}

impl<T> From<T> for Verbatim<T> {
    fn from(value: T) -> Self {
        Self {
            value,
            received: None,
        }
    }
}

impl<T> Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: Serialize> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.received {
            Some(received) => received.serialize(serializer),
            None => self.value.serialize(serializer),
        }
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let received = Value::deserialize(deserializer)?;
        Ok(Self {
            value: T::deserialize(&received).map_err(D::Error::custom)?,
            received: Some(received),
        })
    }
}
