//! Fixed-point numbers with 17 decimal places, for INCRBYFLOAT.

use std::fmt;

const PLACES: usize = 17;

/// The maximum length of a number's text.
const TEXT_BYTES_MAX: usize = 64;

const ONE: u128 = 10_u128.pow(PLACES as u32);

/// A decimal number in units of 10^-17.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal(i128);

impl Decimal {
    /// Parses digits with an optional sign, point and exponent. `None` if malformed or too large.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = (text.len() <= TEXT_BYTES_MAX).then_some(text)?;
        let text = std::str::from_utf8(text).ok()?;
        let (digits, exponent) = match text.split_once(['e', 'E']) {
            Some((digits, exponent)) => (digits, exponent.parse::<i16>().ok()?),
            None => (text, 0),
        };
        let unsigned = digits.strip_prefix(['-', '+']).unwrap_or(digits);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let mut places = PLACES as i32 + i32::from(exponent) - fraction.len() as i32;
        let mut number = 0_i128;
        if whole.len() + fraction.len() == 0 {
            return None;
        }
        for digit in whole.bytes().chain(fraction.bytes()) {
            let digit = char::from(digit).to_digit(10)?;
            number = number.checked_mul(10)?.checked_add(digit.into())?;
        }
        while places > 0 && number > 0 {
            number = number.checked_mul(10)?;
            places -= 1;
        }
        while places < 0 && number > 0 {
            number /= 10;
            places += 1;
        }
        let is_negative = digits.starts_with('-');
        Some(Self(if is_negative { -number } else { number }))
    }

    /// The sum, or `None` on overflow.
    pub fn plus(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }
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
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text}");
        }
    }
}
