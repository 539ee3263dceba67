//! An item with everything that belongs to it, as bytes: in backup files, and in the bodies of
//! `/v1/export` and `/v1/import`. docs/reference/backup-format.md defines the encoding, which must not change.
//!
//! ```text
//!  kind (1), lengths of namespace (1), attributes (2), key (4) and value (4), expiry (8),
//!  namespace, key, attributes, value
//! ```
//!
//! A body is the sender's time (8) and then records. The receiver moves their times to its own
//! clock, so a TTL survives any difference between the two clocks.

use std::borrow::{Borrow, Cow};

use crate::bytes::{Malformed, Reader};
use crate::clock::UnixMs;
use crate::namespace::Namespace;
use crate::store::Attributes;

pub const MEDIA_TYPE: &str = "application/octet-stream";

/// The kind of a value that is a string of bytes. The others that nodes store are those of
/// [`Kind`](crate::collections::Kind).
pub const STRING: u8 = 0;

/// The names of kinds, by their numbers.
const KINDS: [&str; 6] = ["string", "hash", "list", "set", "zset", "stream"];

const HEAD_BYTES: usize = 20;

/// Times from outside are capped here, so that adding to them cannot overflow.
const LATEST: UnixMs = UnixMs(i64::MAX as u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub kind: u8,
    pub namespace: Namespace,
    pub key: Cow<'a, [u8]>,
    /// Encoded as [`Attributes`], but not yet checked.
    pub attributes: Cow<'a, [u8]>,
    pub value: Cow<'a, [u8]>,
    pub expires_at: Option<UnixMs>,
}

pub fn kind_name(kind: u8) -> String {
    KINDS
        .get(usize::from(kind))
        .map_or_else(|| kind.to_string(), |&name| name.to_owned())
}

impl<'a> Record<'a> {
    /// An empty string without attributes or expiry.
    pub fn of_key(namespace: Namespace, key: &'a [u8]) -> Self {
        Self {
            kind: STRING,
            namespace,
            key: key.into(),
            attributes: Cow::default(),
            value: Cow::default(),
            expires_at: None,
        }
    }

    pub fn into_owned(self) -> Record<'static> {
        Record {
            kind: self.kind,
            namespace: self.namespace,
            key: self.key.into_owned().into(),
            attributes: self.attributes.into_owned().into(),
            value: self.value.into_owned().into(),
            expires_at: self.expires_at,
        }
    }

    pub fn encoded_len(&self) -> usize {
        HEAD_BYTES
            + self.namespace.name().len()
            + self.key.len()
            + self.attributes.len()
            + self.value.len()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let namespace = self.namespace.name().as_bytes();
        out.extend([self.kind, namespace.len() as u8]);
        out.extend((self.attributes.len() as u16).to_le_bytes());
        out.extend((self.key.len() as u32).to_le_bytes());
        out.extend((self.value.len() as u32).to_le_bytes());
        // 0 means no expiry.
        out.extend(self.expires_at.map_or(0, |at| at.0.max(1)).to_le_bytes());
        for part in [namespace, &self.key, &self.attributes, &self.value] {
            out.extend_from_slice(part);
        }
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (kind, namespace, attributes) = (reader.u8()?, reader.u8()?, reader.u16()?);
        let (key, value, expires_at) = (reader.u32()?, reader.u32()?, reader.u64()?);
        Ok(Self {
            kind,
            namespace: Namespace::parse(reader.take(namespace.into())?).ok_or(Malformed)?,
            key: reader.take(key as usize)?.into(),
            attributes: reader.take(attributes.into())?.into(),
            value: reader.take(value as usize)?.into(),
            expires_at: (expires_at > 0).then_some(UnixMs(expires_at)),
        })
    }

    /// Moves the times from a clock that shows `from` to one that shows `to`.
    fn retimed(mut self, from: UnixMs, to: UnixMs) -> Self {
        let moved = |at: UnixMs| {
            let moved = i128::from(at.0) - i128::from(from.0) + i128::from(to.0);
            UnixMs(moved.clamp(1, LATEST.0.into()) as u64)
        };
        self.expires_at = self.expires_at.map(moved);
        if let Some(attributes) =
            Attributes::checked(&self.attributes).and_then(|known| known.retimed(moved))
        {
            self.attributes = attributes.get().bytes().to_vec().into();
        }
        self
    }
}

/// The records in `bytes`. Nothing follows an error.
pub fn decode(bytes: &[u8]) -> impl Iterator<Item = Result<Record<'_>, Malformed>> {
    let mut reader = Reader(bytes);
    std::iter::from_fn(move || {
        let record = (!reader.0.is_empty()).then(|| Record::read(&mut reader))?;
        Some(record.inspect_err(|_| reader.0 = &[]))
    })
}

/// `now` is the time of the clock that the records' times refer to.
pub fn encode_body<'r>(
    now: UnixMs,
    records: impl IntoIterator<Item = impl Borrow<Record<'r>>>,
) -> Vec<u8> {
    let mut body = now.0.to_le_bytes().to_vec();
    for record in records {
        record.borrow().encode(&mut body);
    }
    body
}

/// The first `records_max` records of a body, with their times on the clock that shows `now`.
pub fn decode_body(
    body: &[u8],
    now: UnixMs,
    records_max: usize,
) -> Result<Vec<Record<'_>>, Malformed> {
    let mut reader = Reader(body);
    let sent_at = UnixMs(reader.u64()?);
    let records = decode(reader.0).take(records_max);
    records
        .map(|record| Ok(record?.retimed(sent_at, now)))
        .collect()
}

/// How many records a body has, up to `records_max`. A malformed one counts, and is the last.
pub fn count_in_body(body: &[u8], records_max: usize) -> usize {
    let records = body.get(size_of::<u64>()..).unwrap_or_default();
    decode(records).take(records_max).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::NewAttributes;

    #[test]
    fn a_ttl_and_a_stale_period_survive_a_difference_of_clocks() {
        let record = |fresh_until, expires_at| {
            let attributes = NewAttributes::default().with_fresh_until(UnixMs(fresh_until));
            Record {
                attributes: attributes.get().bytes().to_vec().into(),
                expires_at: Some(UnixMs(expires_at)),
                ..Record::of_key(Namespace::DEFAULT, b"k")
            }
        };
        // A value that was made stale, at time 0, stays so.
        let body = encode_body(UnixMs(1000), [record(1200, 1500), record(0, 1500)]);
        let received = decode_body(&body, UnixMs(9000), 2).unwrap();
        assert_eq!(received, [record(9200, 9500), record(0, 9500)]);
    }

    proptest! {
        #[test]
        fn a_record_is_decoded_as_it_was_encoded(
            kind: u8,
            namespace in "[a0][a.]{0,62}",
            parts: [Vec<u8>; 3],
            expires_at in prop::option::of(1..u64::MAX),
        ) {
            let [key, attributes, value] = parts.map(Cow::Owned);
            let namespace = Namespace::parse(namespace.as_bytes()).unwrap();
            let record = Record { kind, namespace, key, attributes, value, expires_at: expires_at.map(UnixMs) };
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            prop_assert_eq!(bytes.len(), record.encoded_len());
            prop_assert_eq!(decode(&bytes).collect::<Vec<_>>(), [Ok(record)]);
            prop_assert_eq!(decode(&bytes[..bytes.len() - 1]).collect::<Vec<_>>(), [Err(Malformed)]);
        }
    }
}
