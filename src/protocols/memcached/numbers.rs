//! Parses the decimal numbers in commands and their flags.

/// Parses an unsigned decimal number.
#[inline]
pub fn unsigned(word: &[u8]) -> Option<u64> {
    if word.is_empty() {
        return None;
    }
    word.iter().try_fold(0_u64, |number, byte| {
        let digit = byte.wrapping_sub(b'0');
        let more = number.checked_mul(10)?.checked_add(digit.into())?;
        (digit < 10).then_some(more)
    })
}

/// Parses a decimal number with an optional minus sign.
#[inline]
pub fn signed(word: &[u8]) -> Option<i64> {
    match word.strip_prefix(b"-") {
        Some(digits) => Some(-i64::try_from(unsigned(digits)?).ok()?),
        None => i64::try_from(unsigned(word)?).ok(),
    }
}
