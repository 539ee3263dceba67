//! The heads of a frame and of its answer, which differ from one to the next only in their length and date.
//!
//! Each end compares a head with the one that it expects. Any other, such as one that a mesh has
//! rewritten, goes to the parser.
//!
//! The receiver parses and authorizes the first head of a connection, and does so again when its credentials
//! or its view have changed.

use std::ops::Range;

use crate::http::HttpDate;

const LENGTH_FIELD: &[u8] = b"\r\nContent-Length: ";
const END: &[u8] = b"\r\n\r\n";

/// The head of an answer, up to its length. RFC 9110, section 6.6.1, requires the date.
const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\nContent-Length: ";
const DATE: Range<usize> = b"HTTP/1.1 200 OK\r\nDate: ".len()..ANSWER.len() - LENGTH_FIELD.len();

/// Lengths below 10 MB are within every limit on frames and answers.
const DIGITS_MAX: usize = 7;

/// A body of this size stays where it was written, and its length gets leading zeros (RFC 9110, section 8.6).
const PADDED_BYTES_MIN: usize = 16 << 10;

/// Appends an answer whose body `put_body` appends, and returns the length of that.
///
/// # Errors
///
/// That of `put_body`. Nothing is appended then.
#[inline]
pub fn put_answer<E>(
    out: &mut Vec<u8>,
    date: &HttpDate,
    put_body: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<usize, E> {
    let start = out.len();
    out.extend_from_slice(ANSWER);
    out[start..][DATE].copy_from_slice(date.as_bytes());
    let field = out.len()..out.len() + DIGITS_MAX;
    out.extend_from_slice(&[b'0'; DIGITS_MAX]);
    out.extend_from_slice(END);
    put_body(out).inspect_err(|_| out.truncate(start))?;
    let body_len = out.len() - field.end - END.len();
    let mut rest = body_len;
    for digit in out[field.clone()].iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    if body_len < PADDED_BYTES_MIN {
        let digits = body_len.max(1).ilog10() as usize + 1;
        out.drain(field.start..field.end - digits);
    } else if rest > 0 {
        out.splice(field.start..field.start, rest.to_string().bytes());
    }
    Ok(body_len)
}

/// A whole head up to its length, if that is its last field.
pub fn before_length(head: &[u8]) -> Option<&[u8]> {
    let fields = head.strip_suffix(END)?;
    let digits = fields.iter().rev().take_while(|it| it.is_ascii_digit());
    Some(&fields[..fields.len() - digits.count()]).filter(|it| it.ends_with(LENGTH_FIELD))
}

/// The lengths of the head and of its body, if `received` begins with the `expected` head.
#[inline]
pub fn lengths(expected: &[u8], received: &[u8]) -> Option<(usize, usize)> {
    let rest = received.strip_prefix(expected)?;
    let digits = rest
        .iter()
        .take(DIGITS_MAX)
        .take_while(|it| it.is_ascii_digit());
    let (count, length) = digits.fold((0, 0), |(count, length), digit| {
        (count + 1, 10 * length + usize::from(digit - b'0'))
    });
    (count > 0 && rest[count..].starts_with(END))
        .then_some((expected.len() + count + END.len(), length))
}

/// The [`lengths`] of an answer with any date.
#[inline]
pub fn answer_lengths(received: &[u8]) -> Option<(usize, usize)> {
    let (dated, rest) = received.split_first_chunk::<{ DATE.end }>()?;
    // No other field may hide in the date. Two whole vectors cover it, which takes no loop.
    let is_text = |bytes: &[u8; 16]| {
        bytes
            .iter()
            .fold(true, |all, it| all & (b' '..=b'~').contains(it))
    };
    let is_dated = dated.starts_with(&ANSWER[..DATE.start])
        && is_text(dated[DATE].first_chunk()?)
        && is_text(dated[DATE].last_chunk()?);
    let (rest_len, body_len) = lengths(LENGTH_FIELD, rest).filter(|_| is_dated)?;
    Some((DATE.end + rest_len, body_len))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::peers::answer::parse_head;

    fn answer_with(body: &[u8]) -> Vec<u8> {
        let mut out = b"earlier".to_vec();
        let put = put_answer(&mut out, &HttpDate::at(784_111_777), |out| {
            out.write_all(body)
        });
        assert_eq!(put.unwrap(), body.len());
        out.strip_prefix(b"earlier").unwrap().to_vec()
    }

    #[test]
    fn answers_of_any_size_state_their_length() {
        for len in [
            0,
            9,
            10,
            PADDED_BYTES_MIN - 1,
            PADDED_BYTES_MIN,
            9_999_999,
            10_000_001,
        ] {
            let body = vec![b'v'; len];
            let answer = answer_with(&body);
            let head = parse_head(&answer).unwrap().unwrap();
            assert_eq!(head.body_len, len);
            assert!(answer[head.len..] == body, "{len}");
        }
    }

    #[test]
    fn a_failed_body_leaves_no_answer() {
        let mut out = b"earlier".to_vec();
        let put = put_answer(&mut out, &HttpDate::at(0), |out| {
            out.push(1);
            Err(())
        });
        assert_eq!((put, &*out), (Err(()), &b"earlier"[..]));
    }

    #[test]
    fn an_answer_is_recognised_by_its_head() {
        let answer = answer_with(b"0123456789");
        let head_len = answer.len() - 10;
        assert_eq!(answer_lengths(&answer), Some((head_len, 10)));
        let head = b"HTTP/1.1 200 OK\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\nContent-Length: ";
        assert_eq!(before_length(&answer[..head_len]), Some(&head[..]));
    }

    #[test]
    fn a_line_break_in_the_date_is_left_to_the_parser() {
        for at in DATE {
            let mut answer = [ANSWER, b"0", END].concat();
            answer[at] = b'\n';
            assert_eq!(answer_lengths(&answer), None);
        }
    }

    #[test]
    fn any_other_head_is_left_to_the_parser() {
        for rest in [
            "\r\n\r\n",
            "1\r\n",
            "+1\r\n\r\n",
            "1 \r\n\r\n",
            "12345678\r\n\r\n",
            "1\r\nA: 2\r\n\r\n",
        ] {
            assert_eq!(answer_lengths(&[ANSWER, rest.as_bytes()].concat()), None);
        }
        assert_eq!(
            before_length(&[ANSWER, b"1\r\nX-Content-Length: 2\r\n\r\n"].concat()),
            None
        );
    }
}
