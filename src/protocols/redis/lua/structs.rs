//! The `struct` library, which packs values as a format string says.

use mlua::{MultiValue, Value};

use super::native::{Arguments, Native, Returned, VALUES_MAX, failure, number_of, step};

/// The widest integer.
const INTEGER_BYTES_MAX: usize = 32;

pub const FUNCTIONS: &[Native] = &[("pack", pack), ("unpack", unpack), ("size", size)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of the field's size. With size 0, the whole string.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

#[derive(Clone, Copy)]
struct Field {
    kind: Kind,
    bytes: usize,
    is_big_endian: bool,
    alignment: usize,
}

impl Field {
    /// Where the field begins, if the one before it ends at `offset`.
    fn start(self, offset: usize) -> usize {
        offset + (offset.wrapping_neg() & (self.alignment - 1))
    }

    /// Converts between the field's byte order and little-endian.
    fn ordered(self, bytes: &[u8]) -> [u8; INTEGER_BYTES_MAX] {
        let mut ordered = [0; INTEGER_BYTES_MAX];
        let length = bytes.len().min(self.bytes);
        ordered[..length].copy_from_slice(&bytes[..length]);
        if self.is_big_endian {
            ordered[..self.bytes].reverse();
        }
        ordered
    }

    fn write(self, number: f64, out: &mut Vec<u8>) {
        let bits = match (self.kind, self.bytes) {
            (Kind::Float, 4) => (number as f32).to_bits().into(),
            (Kind::Float, _) => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        out.extend_from_slice(&self.ordered(&bits.to_le_bytes())[..self.bytes]);
    }

    fn read(self, bytes: &[u8]) -> f64 {
        let bytes = self.ordered(bytes);
        let bits = u64::from_le_bytes(std::array::from_fn(|index| bytes[index]));
        match (self.kind, self.bytes) {
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Signed, bytes @ 1..8) => {
                let unused_bits = 64 - 8 * bytes;
                (((bits << unused_bits) as i64) >> unused_bits) as f64
            }
            (Kind::Signed, _) => bits as i64 as f64,
            _ => bits as f64,
        }
    }
}

/// Reads the fields of a format.
struct Format<'a> {
    arguments: &'a Arguments<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment_max: usize,
}

impl<'a> Format<'a> {
    fn new(arguments: &'a Arguments<'a>, format: &'a [u8]) -> Self {
        Self {
            arguments,
            rest: format,
            is_big_endian: false,
            alignment_max: 1,
        }
    }

    fn number_or(&mut self, default: usize) -> mlua::Result<usize> {
        let digits = self.rest.iter().take_while(|it| it.is_ascii_digit());
        let digits = self.rest.split_off(..digits.count()).unwrap_or_default();
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(number) => Ok(number as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => Err(failure("integral size overflow")),
        }
    }

    fn next(&mut self) -> mlua::Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            step(0)?;
            let integer = match option.is_ascii_lowercase() {
                true => Kind::Signed,
                false => Kind::Unsigned,
            };
            let (kind, bytes) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number_or(4)? {
                    bytes @ ..=INTEGER_BYTES_MAX => (integer, bytes),
                    bytes => {
                        return Err(failure(format!(
                            "integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Characters, self.number_or(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.set(option)?;
                    continue;
                }
            };
            return Ok(Some(Field {
                kind,
                bytes,
                is_big_endian: self.is_big_endian,
                alignment: match kind {
                    Kind::Characters => 1,
                    _ => bytes.clamp(1, self.alignment_max),
                },
            }));
        }
        Ok(None)
    }

    /// Applies an option that describes the fields after it.
    fn set(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.number_or(8)? {
                bytes if bytes.is_power_of_two() => self.alignment_max = bytes,
                bytes => return Err(failure(format!("alignment {bytes} is not a power of 2"))),
            },
            _ => {
                let why = format!("invalid format option '{}'", option.escape_ascii());
                return Err(self.arguments.bad(1, why));
            }
        }
        Ok(())
    }
}

fn pack(arguments: &Arguments<'_>) -> Returned {
    let format = arguments.text(1)?.as_bytes();
    let mut format = Format::new(arguments, &format);
    let (mut out, mut place) = (Vec::new(), 1);
    while let Some(field) = format.next()? {
        step(out.len())?;
        out.resize(field.start(out.len()), 0);
        place += usize::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => out.push(0),
            Kind::Characters | Kind::Terminated => {
                let text = arguments.text(place)?.as_bytes();
                let part = match field.bytes {
                    0 => Some(&*text),
                    bytes => text.get(..bytes),
                };
                out.extend(part.ok_or_else(|| arguments.bad(place + 1, "string too short"))?);
                out.extend((field.kind == Kind::Terminated).then_some(0));
            }
            _ => field.write(arguments.number(place)?, &mut out),
        }
    }
    arguments.returns_text(&out)
}

/// Returns the values, and then the position after them.
fn unpack(arguments: &Arguments<'_>) -> Returned {
    let (format, data) = (arguments.text(1)?.as_bytes(), arguments.text(2)?.as_bytes());
    let mut format = Format::new(arguments, &format);
    let too_short = || arguments.bad(2, "data string too short");
    let mut offset = match arguments.integer_or(3, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(arguments.bad(3, "offset must be 1 or greater")),
    };
    let mut values = MultiValue::new();
    while let Some(field) = format.next()? {
        if values.len() == VALUES_MAX {
            return Err(failure("too many results"));
        }
        offset = field.start(offset);
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let length = match (field.kind, field.bytes) {
            (Kind::Terminated, _) => {
                memchr::memchr(0, rest).ok_or_else(|| failure("unfinished string in data"))?
            }
            (Kind::Characters, 0) => {
                let length = values.pop_back().as_ref().and_then(number_of);
                let length = length.ok_or_else(|| failure("format 'c0' needs a previous size"))?;
                usize::try_from(length as i64).map_err(|_| too_short())?
            }
            (_, bytes) => bytes,
        };
        let bytes = rest.get(..length).ok_or_else(too_short)?;
        offset += length + usize::from(field.kind == Kind::Terminated);
        values.push_back(match field.kind {
            Kind::Padding => continue,
            Kind::Characters | Kind::Terminated => {
                Value::String(arguments.lua.create_string(bytes)?)
            }
            _ => Value::Number(field.read(bytes)),
        });
    }
    values.push_back(Value::Number(offset as f64 + 1.0));
    Ok(values)
}

fn size(arguments: &Arguments<'_>) -> Returned {
    let format = arguments.text(1)?.as_bytes();
    let mut format = Format::new(arguments, &format);
    let mut bytes = 0;
    while let Some(field) = format.next()? {
        bytes = match (field.kind, field.bytes) {
            (Kind::Terminated, _) => return Err(arguments.bad(1, "option 's' has no fixed size")),
            (Kind::Characters, 0) => return Err(arguments.bad(1, "option 'c0' has no fixed size")),
            _ => field.start(bytes) + field.bytes,
        };
    }
    arguments.returns(bytes)
}
