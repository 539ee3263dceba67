//! Fixed-point numbers with 17 decimal places, for INCRBYFLOAT.

use std::fmt;

use super::reply::Error;
use crate::collections::score;

const PLACES: usize = 17;

/// The maximum length of a number's text, as in Redis.
const TEXT_BYTES_MAX: usize = (5 << 10) - 1;

const ONE: u128 = 10_u128.pow(PLACES as u32);

/// A decimal number in units of 10^-17.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal(i128);

/// Why a text or a sum is no [`Decimal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotDecimal {
    Malformed,
    Infinite,
    TooLarge,
}

impl From<NotDecimal> for Error {
    fn from(why: NotDecimal) -> Self {
        Self::new(match why {
            NotDecimal::Malformed => "value is not a valid float",
            NotDecimal::Infinite => "increment would produce NaN or Infinity",
            NotDecimal::TooLarge => "increment would produce a number out of range",
        })
    }
}

impl Decimal {
    /// Parses digits with an optional sign, point and exponent, and rounds to the nearest unit.
    pub fn parse(text: &[u8]) -> Result<Self, NotDecimal> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(NotDecimal::Malformed);
        }
        let Some((whole, fraction, exponent)) = parts(text) else {
            return Err(match score::parse(text).is_some_and(f64::is_infinite) {
                true => NotDecimal::Infinite,
                false => NotDecimal::Malformed,
            });
        };
        let Ok(kept) = usize::try_from((whole.len() + PLACES) as i32 + i32::from(exponent)) else {
            return Ok(Self(0));
        };
        let digits = whole.bytes().chain(fraction.bytes());
        let mut digits = digits.map(|digit| i128::from(digit - b'0'));
        let mut number = 0_i128;
        for _ in 0..kept {
            let digit = match digits.next() {
                None if number == 0 => break,
                digit => digit.unwrap_or(0),
            };
            let next = number.checked_mul(10).and_then(|it| it.checked_add(digit));
            number = next.ok_or(NotDecimal::TooLarge)?;
        }
        let rounding = digits.next().is_some_and(|digit| digit >= 5);
        let Self(number) = Self(number).plus(Self(rounding.into()))?;
        Ok(Self(if text.starts_with(b"-") {
            -number
        } else {
            number
        }))
    }

    pub fn plus(self, other: Self) -> Result<Self, NotDecimal> {
        let sum = self.0.checked_add(other.0);
        sum.map(Self).ok_or(NotDecimal::TooLarge)
    }
}

/// The digits before and after the point, and the exponent.
fn parts(text: &[u8]) -> Option<(&str, &str, i16)> {
    let text = std::str::from_utf8(text).ok()?;
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = digits.strip_prefix(['-', '+']).unwrap_or(digits);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let mut digits = whole.bytes().chain(fraction.bytes()).peekable();
    let is_number = digits.peek().is_some() && digits.all(|digit| digit.is_ascii_digit());
    is_number.then_some((whole, fraction, exponent.parse().ok()?))
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, fraction) = (self.0.unsigned_abs() / ONE, self.0.unsigned_abs() % ONE);
        let sign = if self.0 < 0 { "-" } else { "" };
        let fraction = format!("{fraction:0PLACES$}");
        match fraction.trim_end_matches('0') {
            "" => write!(f, "{sign}{whole}"),
            fraction => write!(f, "{sign}{whole}.{fraction}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_school() {
        for (a, b, sum) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("-1", ".25", "-0.75"),
            ("1e-17", "0", "0.00000000000000001"),
            ("3", "-3", "0"),
        ] {
            let [one, other] = [a, b].map(|text| Decimal::parse(text.as_bytes()).unwrap());
            assert_eq!(one.plus(other).unwrap().to_string(), sum, "{a} + {b}");
        }
    }

    #[test]
    fn what_is_no_number_is_none() {
        for text in ["", ".", "-", "1 ", "nan", "inf", "1e", "1e99", "--1", "0x1"] {
            assert!(Decimal::parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
