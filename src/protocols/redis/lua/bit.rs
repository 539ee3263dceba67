//! The `bit` library: operations on signed 32-bit integers.

use super::native::{Arguments, Native, Returned};

pub const FUNCTIONS: &[Native] = &[
    ("tobit", |it| it.returns(bits(it, 1)?)),
    ("bnot", |it| it.returns(!bits(it, 1)?)),
    ("bswap", |it| it.returns(bits(it, 1)?.swap_bytes())),
    ("band", |it| fold(it, |one, other| one & other)),
    ("bor", |it| fold(it, |one, other| one | other)),
    ("bxor", |it| fold(it, |one, other| one ^ other)),
    ("lshift", |it| shift(it, |bits, by| bits << by)),
    ("arshift", |it| shift(it, |bits, by| bits >> by)),
    ("rshift", |it| {
        shift(it, |bits, by| (bits as u32 >> by) as i32)
    }),
    ("rol", |it| shift(it, i32::rotate_left)),
    ("ror", |it| shift(it, i32::rotate_right)),
    ("tohex", tohex),
];

/// An argument, rounded and reduced modulo 2^32. Adding 1.5 × 2^52 leaves that in the lowest bits.
/// Beyond 2^51 it leaves other bits, as in Redis, and hash functions that multiply depend on them.
fn bits(arguments: &Arguments<'_>, place: usize) -> mlua::Result<i32> {
    Ok((arguments.number(place)? + (3_u64 << 51) as f64).to_bits() as i32)
}

fn fold(arguments: &Arguments<'_>, combine: fn(i32, i32) -> i32) -> Returned {
    let mut result = bits(arguments, 1)?;
    for place in 2..=arguments.count() {
        result = combine(result, bits(arguments, place)?);
    }
    arguments.returns(result)
}

fn shift(arguments: &Arguments<'_>, apply: fn(i32, u32) -> i32) -> Returned {
    arguments.returns(apply(bits(arguments, 1)?, bits(arguments, 2)? as u32 % 32))
}

/// The last digits in hexadecimal: in upper case if their number is negative.
fn tohex(arguments: &Arguments<'_>) -> Returned {
    let digits = match arguments.count() {
        ..=1 => 8,
        _ => bits(arguments, 2)?,
    };
    let text = match (bits(arguments, 1)?, digits) {
        (bits, ..0) => format!("{bits:08X}"),
        (bits, _) => format!("{bits:08x}"),
    };
    arguments.returns(&text[8 - digits.unsigned_abs().min(8) as usize..])
}
