//! Numbers as text, in the forms that Redis gives them.

use std::fmt::{self, Write};

/// The significant digits that Lua 5.1 prints.
pub const LUA_DIGITS: usize = 14;

/// The text of a number, without an allocation.
pub struct Text {
    bytes: [u8; Self::BYTES_MAX],
    length: usize,
}

impl Text {
    /// Enough for a sign, 17 digits and the zeros or the exponent beside them.
    pub const BYTES_MAX: usize = 40;

    fn of(text: fmt::Arguments<'_>) -> Self {
        let mut new = Self {
            bytes: [0; Self::BYTES_MAX],
            length: 0,
        };
        // Every form in this file fits.
        let _ = new.write_fmt(text);
        new
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.bytes()).unwrap_or_default()
    }

    /// Splits the output of `{:e}` into the digits and the power of ten.
    fn scientific(&self) -> (&str, i32) {
        let (digits, power) = self.as_str().split_once('e').unwrap_or_default();
        (digits, power.parse().unwrap_or_default())
    }
}

impl Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.length + text.len();
        let room = self.bytes.get_mut(self.length..end).ok_or(fmt::Error)?;
        room.copy_from_slice(text.as_bytes());
        self.length = end;
        Ok(())
    }
}

fn not_finite(number: f64) -> Text {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    let name = if number.is_nan() { "nan" } else { "inf" };
    Text::of(format_args!("{sign}{name}"))
}

fn without_trailing_zeros(digits: &str) -> &str {
    match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.'),
        false => digits,
    }
}

/// The shortest text that reads back as the number, if rounding to `digits` gives the same. It is
/// several times quicker, and fits the numbers that people write.
fn shortest_within(number: f64, digits: usize) -> Option<Text> {
    // Outside this range C prints an exponent. Beyond 15 digits it shows the error of the double.
    let is_plain =
        number == 0.0 || (1e-4..10_u64.pow(digits as u32) as f64).contains(&number.abs());
    if !is_plain || digits > f64::DIGITS as usize {
        return None;
    }
    let text = Text::of(format_args!("{number}"));
    let significant = text
        .bytes()
        .iter()
        .skip_while(|byte| !matches!(byte, b'1'..=b'9'));
    (significant.filter(|&&byte| byte != b'.').count() <= digits).then_some(text)
}

/// What C prints for `%.{digits}g`, with 1 to 17 digits.
pub fn rounded(number: f64, digits: usize) -> Text {
    let whole = number as i64;
    if whole as f64 == number && whole != 0 && whole.unsigned_abs() < 10_u64.pow(digits as u32) {
        return Text::of(format_args!("{whole}"));
    }
    if !number.is_finite() {
        return not_finite(number);
    }
    if let Some(text) = shortest_within(number, digits) {
        return text;
    }
    let scientific = Text::of(format_args!("{number:.*e}", digits - 1));
    let (mantissa, power) = scientific.scientific();
    if power < -4 || power >= digits as i32 {
        let mantissa = without_trailing_zeros(mantissa);
        return Text::of(format_args!("{mantissa}e{power:+03}"));
    }
    let decimals = (digits as i32 - 1 - power) as usize;
    let mut text = Text::of(format_args!("{number:.decimals$}"));
    text.length = without_trailing_zeros(text.as_str()).len();
    text
}

/// The shortest text that reads back as the same number: the form in arguments and replies.
pub fn exact(number: f64) -> Text {
    let whole = number as i64;
    if whole as f64 == number && whole.unsigned_abs() <= 1 << 62 {
        return Text::of(format_args!("{whole}"));
    }
    if !number.is_finite() {
        return not_finite(number);
    }
    let scientific = Text::of(format_args!("{number:e}"));
    let (mantissa, power) = scientific.scientific();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let is_plain = match power + 1 - digits {
        zeros @ 0.. => zeros < 8,
        decimals => decimals > -7 || power.abs() < 4,
    };
    match is_plain {
        true => Text::of(format_args!("{number}")),
        false => Text::of(format_args!("{mantissa}e{power:+}")),
    }
}
