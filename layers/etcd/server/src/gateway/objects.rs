//! Cuts a request's body into JSON objects as it arrives, because a stream's body may never end.
//!
//! It only counts brackets outside strings. Whether an object is valid is for the parser to say.

use bytes::{Bytes, BytesMut};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Malformed {
    NotAnObject,
    TooLarge,
}

pub(super) struct Objects {
    bytes_max: usize,
    /// It begins with the current object.
    buffer: BytesMut,
    /// The bytes of the buffer that the state below includes.
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Objects {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            buffer: BytesMut::new(),
            scanned: 0,
            depth: 0,
            is_in_string: false,
            is_escaped: false,
        }
    }

    pub(super) fn extend(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    pub(super) fn is_inside_object(&self) -> bool {
        self.depth > 0
    }

    /// Returns the next object, or `None` if it is not complete yet.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, Malformed> {
        if self.depth == 0 {
            let blanks = self.buffer.len() - self.buffer.trim_ascii_start().len();
            bytes::Buf::advance(&mut self.buffer, blanks);
            if self.buffer.first().is_some_and(|first| *first != b'{') {
                return Err(Malformed::NotAnObject);
            }
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            if self.scanned > self.bytes_max {
                return Err(Malformed::TooLarge);
            }
            self.scan(byte);
            if self.depth == 0 {
                let length = std::mem::take(&mut self.scanned);
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }
        }
        Ok(None)
    }

    fn scan(&mut self, byte: u8) {
        if self.is_escaped {
            self.is_escaped = false;
            return;
        }
        match byte {
            b'"' => self.is_in_string = !self.is_in_string,
            b'\\' if self.is_in_string => self.is_escaped = true,
            _ if self.is_in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::Value;

    const TRICKY_TEXT: &str = r#"[{}\[\]"\\ aé]{0,6}"#;

    fn object() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            TRICKY_TEXT.prop_map(Value::from),
            any::<i64>().prop_map(Value::from)
        ];
        let nested = leaf.prop_recursive(3, 12, 3, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..3).prop_map(Value::from),
                btree_map(TRICKY_TEXT, inner, 0..3).prop_map(Value::from_iter),
            ]
        });
        btree_map(TRICKY_TEXT, nested, 0..3).prop_map(Value::from_iter)
    }

    proptest! {
        #[test]
        fn objects_are_found_wherever_the_chunks_end(sent in vec(object(), 0..4), chunk in 1..40_usize) {
            let body: String = sent.iter().map(|object| format!(" {object}\r\n")).collect();
            let mut objects = Objects::new(usize::MAX);
            let mut found = Vec::new();
            for chunk in body.as_bytes().chunks(chunk) {
                objects.extend(chunk);
                while let Some(object) = objects.next().unwrap() {
                    found.push(serde_json::from_slice::<Value>(&object).unwrap());
                }
            }
            prop_assert_eq!(found, sent);
            prop_assert!(!objects.is_inside_object());
        }

        #[test]
        fn any_text_ends_within_the_limit(body in r#"\{[{}\[\]"\\ a]{0,60}"#) {
            let mut objects = Objects::new(16);
            objects.extend(body.as_bytes());
            while let Ok(Some(object)) = objects.next() {
                prop_assert!(object.len() <= 16);
            }
            prop_assert!(objects.scanned <= 17);
        }
    }
}
