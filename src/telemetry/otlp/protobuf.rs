//! As much of the [wire format](https://protobuf.dev/programming-guides/encoding/) of Protocol Buffers
//! as OTLP takes.
//!
//! The crate with OTLP's official definitions brings the whole SDK into the build, so only tests use it.

// Wire types.
const VARINT: u64 = 0;
const I64: u64 = 1;
const LEN: u64 = 2;
const I32: u64 = 5;

/// An encoded message. Zeros and empty texts are written too: in a `oneof` or an `optional` field they
/// differ from nothing.
#[derive(Clone)]
pub struct Message(Vec<u8>);

/// A message without fields, with room for an attribute.
pub fn message() -> Message {
    Message(Vec::with_capacity(64))
}

impl Message {
    /// Adds an `int64`, a `bool` or an enum.
    pub fn varint(self, field: u64, value: u64) -> Self {
        self.base128(field << 3 | VARINT).base128(value)
    }

    pub fn fixed32(self, field: u64, value: u32) -> Self {
        self.base128(field << 3 | I32).raw(&value.to_le_bytes())
    }

    /// Adds a `fixed64`, an `sfixed64` or the bits of a `double`.
    pub fn fixed64(self, field: u64, value: u64) -> Self {
        self.base128(field << 3 | I64).raw(&value.to_le_bytes())
    }

    /// Adds a repeated field of those.
    pub fn packed64(self, field: u64, values: impl Iterator<Item = u64>) -> Self {
        self.bytes(field, Vec::from_iter(values.flat_map(u64::to_le_bytes)))
    }

    /// Adds bytes, a string or a message.
    pub fn bytes(self, field: u64, value: impl AsRef<[u8]>) -> Self {
        let (tagged, value) = (self.base128(field << 3 | LEN), value.as_ref());
        tagged.base128(value.len() as u64).raw(value)
    }

    /// Adds a repeated or optional field of those.
    pub fn each(self, field: u64, values: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let values = values.into_iter();
        values.fold(self, |message, value| message.bytes(field, value))
    }

    fn base128(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.raw(&[value as u8])
    }

    fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A field of a message as a varint and as bytes, each with its default where the field is missing or
/// of another type. `None` if the message is malformed.
pub fn read(mut message: &[u8], field: u64) -> Option<(u64, &[u8])> {
    let mut found = (0, &[][..]);
    while !message.is_empty() {
        let tag = take_varint(&mut message)?;
        let (number, length) = match tag & 7 {
            VARINT => (take_varint(&mut message)?, 0),
            LEN => (0, usize::try_from(take_varint(&mut message)?).ok()?),
            I64 => (0, 8),
            I32 => (0, 4),
            _ => return None,
        };
        let bytes = message.split_off(..length)?;
        if tag >> 3 == field && matches!(tag & 7, VARINT | LEN) {
            found = (number, bytes);
        }
    }
    Some(found)
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(10).position(|&byte| byte < 0x80)?;
    let digits = bytes.split_off(..last + 1)?.iter();
    Some(digits.rfold(0, |value, digit| value << 7 | u64::from(digit & 0x7f)))
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;

    proptest! {
        #[test]
        fn fields_are_written_and_read_as_by_the_official_definitions(count: i64, text: String) {
            let official = ExportTracePartialSuccess {
                rejected_spans: count,
                error_message: text.clone(),
            };
            let theirs = official.encode_to_vec();
            prop_assert_eq!(read(&theirs, 1).unwrap().0, count as u64);
            prop_assert_eq!(read(&theirs, 2).unwrap().1, text.as_bytes());
            let ours = message().varint(1, count as u64).bytes(2, text);
            prop_assert_eq!(ExportTracePartialSuccess::decode(ours.as_ref()), Ok(official));
        }

        #[test]
        fn no_bytes_make_the_reader_panic(bytes: Vec<u8>) {
            read(&bytes, 1);
        }
    }

    #[test]
    fn unknown_fields_are_skipped_and_one_that_is_cut_short_is_malformed() {
        let whole = message().fixed32(16, 1).fixed64(3, 2).bytes(1, "ab").0;
        assert_eq!(read(&whole, 1), Some((0, &b"ab"[..])));
        assert_eq!(read(&whole[..whole.len() - 1], 1), None);
    }
}
