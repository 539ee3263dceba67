//! The scores of sorted sets: how they are stored, parsed and printed.

use std::cmp::Ordering;
use std::io::Write;

/// Whole numbers below this size are stored in at most seven bytes.
const SHORT_MAX: f64 = (1_u64 << 55) as f64;

/// Redis prints whole numbers up to this size without an exponent.
const PLAIN_MAX: f64 = (1_u64 << 62) as f64;

/// A stored score: a signed little-endian integer of up to 7 bytes, or an IEEE 754 double of 8.
#[derive(Clone, Copy, Debug)]
pub struct Score {
    bytes: [u8; 8],
    len: u8,
}

impl Score {
    /// Negative zero becomes zero.
    pub fn encode(score: f64) -> Self {
        let whole = score as i64;
        if score.abs() >= SHORT_MAX || whole as f64 != score {
            let bytes = score.to_le_bytes();
            return Self { bytes, len: 8 };
        }
        let bits = match whole {
            0 => 0,
            1.. => 65 - whole.leading_zeros(),
            _ => 65 - whole.leading_ones(),
        };
        Self {
            bytes: whole.to_le_bytes(),
            len: bits.div_ceil(8) as u8,
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }

    #[inline]
    pub fn decode(bytes: &[u8]) -> f64 {
        if let Some(double) = bytes.first_chunk() {
            return f64::from_le_bytes(*double);
        }
        let Some((&top, lower)) = bytes.split_last() else {
            return 0.0;
        };
        let add = |whole: i64, &byte: &u8| whole << 8 | i64::from(byte);
        lower.iter().rev().fold((top as i8).into(), add) as f64
    }

    /// Whether these bytes are a number.
    pub fn is_valid(bytes: &[u8]) -> bool {
        bytes.len() <= 8 && !Self::decode(bytes).is_nan()
    }
}

/// The order of a sorted set.
#[inline]
pub fn order(one: (f64, &[u8]), other: (f64, &[u8])) -> Ordering {
    // Adding zero makes the two zeros equal.
    let scores = (one.0 + 0.0).total_cmp(&(other.0 + 0.0));
    scores.then_with(|| one.1.cmp(other.1))
}

/// Parses a decimal number or an infinity. One that is too large or too small is rounded.
pub fn parse_rounded(text: &[u8]) -> Option<f64> {
    let score: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    (!score.is_nan()).then_some(score)
}

/// Like [`parse_rounded`], but refuses a number that would become infinite or zero.
pub fn parse(text: &[u8]) -> Option<f64> {
    let score = parse_rounded(text)?;
    let mut digits = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_rounded =
        (score == 0.0 || score.is_infinite()) && digits.any(|byte| matches!(byte, b'1'..=b'9'));
    (!is_rounded).then_some(score)
}

/// The text of a score as Redis 7.2 prints it: the fewest digits that read back the same.
pub fn text(score: f64, buffer: &mut [u8; 32]) -> &[u8] {
    let mut rest = &mut buffer[..];
    // The longest text has 26 bytes, so no write fails.
    let _ = if score.abs() <= PLAIN_MAX && (score as i64) as f64 == score && score != 0.0 {
        write!(rest, "{}", score as i64)
    } else {
        let scientific = format!("{score:e}");
        match scientific.split_once('e') {
            Some((digits, exponent)) if !is_plain(digits, exponent) => {
                let sign = if exponent.starts_with('-') { "" } else { "+" };
                write!(rest, "{digits}e{sign}{exponent}")
            }
            _ => write!(rest, "{score}"),
        }
    };
    let unused = rest.len();
    &buffer[..buffer.len() - unused]
}

/// Whether the number with this scientific form is printed without its exponent.
fn is_plain(digits: &str, exponent: &str) -> bool {
    let digits = digits.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().unwrap_or(0);
    match exponent + 1 - digits {
        zeros @ 0.. => zeros < 8,
        places => places > -7 || exponent.abs() < 4,
    }
}
