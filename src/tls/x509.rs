//! Reads the subject and the expiry of a certificate (RFC 5280, section 4.1).
//!
//! Whether a certificate is valid, webpki checks. But it tells neither the expiry nor the common name, and it
//! does not read version 1, which an old CA at the end of a chain may have.

use std::time::UNIX_EPOCH;

// Tags (X.680, section 8.6).
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
/// UTF8String, NumericString, PrintableString and IA5String.
const TEXTS: [u8; 4] = [0x0c, 0x12, 0x13, 0x16];

/// 2.5.4.3 (X.520).
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

pub(super) struct Certificate<'a> {
    /// The bytes that webpki compares with the issuer of another certificate.
    pub(super) subject: &'a [u8],
    pub(super) expires_unix_s: i64,
}

impl<'a> Certificate<'a> {
    pub(super) fn read(der: &'a [u8]) -> Option<Self> {
        let mut signed = only(der, SEQUENCE)?;
        let mut fields = take(&mut signed, SEQUENCE)?;
        let _algorithm = take(&mut signed, SEQUENCE)?;
        let _signature = only(signed, BIT_STRING)?;
        // Version 1 leaves it out.
        let _version = take(&mut fields, VERSION);
        let _serial_number = take(&mut fields, INTEGER)?;
        let _algorithm = take(&mut fields, SEQUENCE)?;
        let _issuer = take(&mut fields, SEQUENCE)?;
        let mut validity = take(&mut fields, SEQUENCE)?;
        let _not_before = take_time(&mut validity)?;
        Some(Self {
            expires_unix_s: take_time(&mut validity)?,
            subject: take(&mut fields, SEQUENCE)?,
        })
    }

    /// The common name of the subject, if it has exactly one and that is text.
    pub(super) fn common_name(&self) -> Option<&'a str> {
        let (mut subject, mut found) = (self.subject, None);
        while !subject.is_empty() {
            let mut attributes = take(&mut subject, SET)?;
            while !attributes.is_empty() {
                let mut attribute = take(&mut attributes, SEQUENCE)?;
                let kind = take(&mut attribute, OBJECT_IDENTIFIER)?;
                if kind == COMMON_NAME && found.replace(attribute).is_some() {
                    return None;
                }
            }
        }
        let text = TEXTS.into_iter().find_map(|tag| only(found?, tag))?;
        str::from_utf8(text).ok()
    }
}

/// Takes the first value off `input` if it has this tag, and returns its contents.
fn take<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    // DER allows only the shortest form of a length (X.690, section 10.1).
    let (length, rest) = match *input.strip_prefix(&[tag])? {
        [low @ 0..=0x7f, ref rest @ ..] => ([0, 0, 0, low], rest),
        [0x81, low @ 0x80..=0xff, ref rest @ ..] => ([0, 0, 0, low], rest),
        [0x82, high @ 1..=0xff, low, ref rest @ ..] => ([0, 0, high, low], rest),
        [0x83, top @ 1..=0xff, high, low, ref rest @ ..] => ([0, top, high, low], rest),
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
    *input = rest;
    Some(contents)
}

/// The contents of a value that nothing follows.
fn only(mut input: &[u8], tag: u8) -> Option<&[u8]> {
    take(&mut input, tag).filter(|_| input.is_empty())
}

/// Takes a time from 1970 on, as seconds of Unix time (RFC 5280, section 4.1.2.5).
fn take_time(input: &mut &[u8]) -> Option<i64> {
    let (century, rest): (&[u8], _) = match take(input, UTC_TIME) {
        Some(time @ [b'0'..=b'4', ..]) => (b"20", time),
        Some(time) => (b"19", time),
        None => take(input, GENERALIZED_TIME)?.split_at_checked(2)?,
    };
    let mut digits = century.iter().chain(rest.strip_suffix(b"Z")?);
    let mut text = *b"####-##-##T##:##:##Z";
    for place in text.iter_mut().filter(|place| **place == b'#') {
        *place = *digits.next()?;
    }
    let time = humantime::parse_rfc3339(str::from_utf8(&text).ok()?).ok()?;
    let seconds = time.duration_since(UNIX_EPOCH).ok()?.as_secs();
    digits.next().is_none().then_some(seconds as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let contents = parts.concat();
        assert!(contents.len() < 0x80);
        [vec![tag, contents.len() as u8], contents].concat()
    }

    fn name(tag: u8, text: &[u8]) -> Vec<u8> {
        let kind = value(OBJECT_IDENTIFIER, &[COMMON_NAME]);
        value(SEQUENCE, &[&kind, &value(tag, &[text])])
    }

    /// A certificate of version 1, with all attributes in one part of its subject.
    fn certificate(attributes: &[&[u8]]) -> Vec<u8> {
        let (serial, empty) = (value(INTEGER, &[&[1]]), value(SEQUENCE, &[]));
        let from = value(UTC_TIME, &[b"700101000000Z"]);
        let validity = value(SEQUENCE, &[&from, &value(UTC_TIME, &[b"700101000100Z"])]);
        let subject = value(SEQUENCE, &[&value(SET, attributes)]);
        let fields = value(SEQUENCE, &[&serial, &empty, &empty, &validity, &subject]);
        value(SEQUENCE, &[&fields, &empty, &value(BIT_STRING, &[&[0]])])
    }

    fn common_name(attributes: &[&[u8]]) -> Option<String> {
        let der = certificate(attributes);
        let read = Certificate::read(&der).unwrap();
        read.common_name().map(str::to_owned)
    }

    #[test]
    fn version_1_is_read_if_it_is_whole() {
        let der = certificate(&[]);
        assert_eq!(Certificate::read(&der).unwrap().expires_unix_s, 60);
        assert!((0..der.len()).all(|end| Certificate::read(&der[..end]).is_none()));
    }

    #[test]
    fn a_common_name_is_text() {
        const BMP_STRING: u8 = 0x1e;
        for tag in TEXTS {
            assert_eq!(common_name(&[&name(tag, b"12")]).as_deref(), Some("12"));
            assert_eq!(common_name(&[&name(tag, b"\xff")]), None);
        }
        assert_eq!(common_name(&[&name(BMP_STRING, b"12")]), None);
    }

    #[test]
    fn no_second_common_name_hides_beside_the_first() {
        let first = name(TEXTS[0], b"a");
        for second in [name(TEXTS[0], b"b"), name(INTEGER, b"b"), vec![SEQUENCE]] {
            assert_eq!(common_name(&[&first, &second]), None);
        }
    }

    #[test]
    fn a_length_has_its_shortest_form() {
        let is_read = |written: &[u8], length: usize| {
            let der = [&[SET][..], written, &vec![0; length]].concat();
            only(&der, SET).is_some()
        };
        assert!(is_read(&[0], 0) && !is_read(&[0x80], 0x80));
        assert!(is_read(&[0x81, 0x80], 0x80) && !is_read(&[0x81, 0x7f], 0x7f));
        assert!(is_read(&[0x82, 1, 0], 0x100) && !is_read(&[0x82, 0, 0xff], 0xff));
        assert!(is_read(&[0x83, 1, 0, 0], 0x1_0000) && !is_read(&[0x83, 0, 1, 0], 0x100));
    }

    #[test]
    fn a_time_is_a_whole_second_in_utc() {
        for (tag, text, unix_s) in [
            (UTC_TIME, "991231235959Z", Some(946_684_799)),
            (UTC_TIME, "491231235959Z", Some(2_524_607_999)),
            (UTC_TIME, "500101000000Z", None),
            (UTC_TIME, "230229000000Z", None),
            (UTC_TIME, "2301010000Z", None),
            (UTC_TIME, "23010100000xZ", None),
            (UTC_TIME, "230101000000+0100", None),
            (GENERALIZED_TIME, "20500101000000Z", Some(2_524_608_000)),
            (GENERALIZED_TIME, "99991231235959Z", Some(253_402_300_799)),
            (GENERALIZED_TIME, "20500101000000.5Z", None),
            (GENERALIZED_TIME, "", None),
        ] {
            let der = value(tag, &[text.as_bytes()]);
            assert_eq!(take_time(&mut &der[..]), unix_s, "{text}");
        }
    }
}
