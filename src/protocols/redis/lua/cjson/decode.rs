//! `cjson.decode`. As in Redis, it also takes `+1`, `01`, `0x1f`, `inf` and `nan`.

use std::ffi::c_int;

use super::expect_one_argument;
use crate::redis::lua::meter::step_after;
use crate::redis::lua::native::DEPTH_MAX;
use crate::redis::lua::numbers::{self, LUA_DIGITS};
use crate::redis::lua::stack::{Converter, Item, Stack};

impl Converter for Decoder<'_> {
    fn convert(stack: &mut Stack) -> Result<(), String> {
        expect_one_argument(stack, "decode")?;
        // A copy, because nothing can be pushed while a string on the stack is borrowed.
        let text = match stack.get(1) {
            Item::Text(text) => text.to_vec(),
            Item::Number(number) => numbers::rounded(number, LUA_DIGITS).bytes().to_vec(),
            _ => {
                let given = stack.type_name(1);
                return Err(format!(
                    "bad argument #1 to 'decode' (string expected, got {given})"
                ));
            }
        };
        let mut decoder = Decoder {
            stack,
            text: &text,
            at: 0,
            token_at: 0,
            string: Vec::new(),
        };
        let first = decoder.token();
        decoder.push_value(first, 0)?;
        match decoder.token() {
            Token::End => Ok(()),
            token => Err(decoder.expected("the end", token)),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    /// One of `{}[]:,`.
    Symbol(u8),
    /// Its content is in [`Decoder::string`].
    String,
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token {
    /// The name in cjson's errors.
    fn name(self) -> &'static str {
        match self {
            Self::Symbol(b'{') => "T_OBJ_BEGIN",
            Self::Symbol(b'}') => "T_OBJ_END",
            Self::Symbol(b'[') => "T_ARR_BEGIN",
            Self::Symbol(b']') => "T_ARR_END",
            Self::Symbol(b':') => "T_COLON",
            Self::Symbol(_) => "T_COMMA",
            Self::String => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(why) => why,
        }
    }
}

pub struct Decoder<'a> {
    stack: &'a mut Stack,
    text: &'a [u8],
    at: usize,
    /// Where the last token began, or went wrong.
    token_at: usize,
    string: Vec<u8>,
}

impl<'a> Decoder<'a> {
    #[cold]
    fn expected(&self, what: &str, found: Token) -> String {
        let (found, place) = (found.name(), self.token_at + 1);
        format!("Expected {what} but found {found} at character {place}")
    }

    fn push_value(&mut self, first: Token, depth: usize) -> Result<(), String> {
        step_after(0)?;
        match first {
            Token::String => self.stack.push(Item::Text(&self.string)),
            Token::Number(number) => self.stack.push(Item::Number(number)),
            Token::Boolean(is_so) => self.stack.push(Item::Boolean(is_so)),
            Token::Null => self.stack.push(Item::Null),
            Token::Symbol(b'{' | b'[') if depth == DEPTH_MAX => {
                let (depth, place) = (depth + 1, self.at);
                return Err(format!(
                    "Found too many nested data structures ({depth}) at character {place}"
                ));
            }
            Token::Symbol(b'{') => self.push_object(depth + 1)?,
            Token::Symbol(b'[') => self.push_array(depth + 1)?,
            _ => return Err(self.expected("value", first)),
        }
        Ok(())
    }

    fn push_array(&mut self, depth: usize) -> Result<(), String> {
        let table = self.stack.push_list(0);
        let mut next = Some(self.token()).filter(|&token| token != Token::Symbol(b']'));
        // The memory limit ends the run long before this could overflow.
        let mut index: c_int = 0;
        while let Some(first) = next {
            index += 1;
            self.push_value(first, depth)?;
            self.stack.set_index(table, index);
            next = self.after_comma(b']', "comma or array end")?;
        }
        Ok(())
    }

    fn push_object(&mut self, depth: usize) -> Result<(), String> {
        self.stack.push(Item::Table);
        let table = self.stack.top();
        let mut next = Some(self.token()).filter(|&token| token != Token::Symbol(b'}'));
        while let Some(first) = next {
            if first != Token::String {
                return Err(self.expected("object key string", first));
            }
            self.stack.push(Item::Text(&self.string));
            let colon = self.token();
            if colon != Token::Symbol(b':') {
                return Err(self.expected("colon", colon));
            }
            let first = self.token();
            self.push_value(first, depth)?;
            self.stack.set_entry(table);
            next = self.after_comma(b'}', "comma or object end")?;
        }
        Ok(())
    }

    /// The first token of the next element, or `None` at `end`.
    fn after_comma(&mut self, end: u8, what: &str) -> Result<Option<Token>, String> {
        match self.token() {
            Token::Symbol(b',') => Ok(Some(self.token())),
            Token::Symbol(symbol) if symbol == end => Ok(None),
            token => Err(self.expected(what, token)),
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    fn token(&mut self) -> Token {
        self.at += span(self.rest(), |byte| b" \t\r\n".contains(byte));
        self.token_at = self.at;
        let rest = self.rest();
        let (token, length) = match rest {
            [] => (Token::End, 0),
            [symbol @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Symbol(*symbol), 1),
            [b'"', ..] => {
                return self.read_string().unwrap_or_else(|why| {
                    self.token_at = self.at;
                    Token::Invalid(why)
                });
            }
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            [first, ..] => match leading_number(rest) {
                Some((number, length)) if *first != b'.' => (Token::Number(number), length),
                _ if b"+-".contains(first) => (Token::Invalid("invalid number"), 0),
                _ => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += length;
        token
    }

    fn read_string(&mut self) -> Result<Token, &'static str> {
        self.string.clear();
        self.at += 1;
        loop {
            let rest = self.rest();
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            self.string.extend_from_slice(&rest[..plain]);
            self.at += plain;
            let (letter, length) = match &rest[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(Token::String);
                }
                escape @ [b'\\', b'u', ..] => {
                    code_point(escape).ok_or("invalid unicode escape code")?
                }
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(*byte), 2),
                [b'\\', b'b', ..] => ('\x08', 2),
                [b'\\', b'f', ..] => ('\x0c', 2),
                [b'\\', b'n', ..] => ('\n', 2),
                [b'\\', b'r', ..] => ('\r', 2),
                [b'\\', b't', ..] => ('\t', 2),
                [b'\\', ..] => return Err("invalid escape code"),
                _ => return Err("unexpected end of string"),
            };
            self.string.extend(letter.encode_utf8(&mut [0; 4]).bytes());
            self.at += length;
        }
    }
}

fn span(text: &[u8], is_part: impl Fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| is_part(byte)).count()
}

/// Reads `\uXXXX`, or a surrogate pair of them. Also returns the length.
fn code_point(text: &[u8]) -> Option<(char, usize)> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, &digit| {
            Some(unit * 16 + char::from(digit).to_digit(16)? as u16)
        })
    });
    let letter = char::decode_utf16(units).next()?.ok()?;
    Some((letter, 6 * letter.len_utf16()))
}

/// Reads the number that a text begins with. Also returns its length.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign_at = |at: usize| usize::from(matches!(text.get(at), Some(b'+' | b'-')));
    let digits_at = |at: usize| span(&text[at..], u8::is_ascii_digit);
    let mut end = sign_at(0);
    if let [b'0', b'x' | b'X', digits @ ..] = &text[end..] {
        let digits = digits.iter().map_while(|&it| char::from(it).to_digit(16));
        let sign = if text[0] == b'-' { -1.0 } else { 1.0 };
        let add = |(sum, end), digit| (sum * 16.0 + sign * f64::from(digit), end + 1);
        return Some(digits.fold((0.0, end + 2), add)).filter(|found| found.1 > end + 2);
    }
    if text.get(end).is_some_and(u8::is_ascii_alphabetic) {
        end += span(&text[end..], u8::is_ascii_alphabetic);
    } else {
        end += digits_at(end);
        if text.get(end) == Some(&b'.') {
            end += 1 + digits_at(end + 1);
        }
        if matches!(text.get(end), Some(b'e' | b'E')) {
            let power = end + 1 + sign_at(end + 1);
            if digits_at(power) > 0 {
                end = power + digits_at(power);
            }
        }
    }
    Some((std::str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}
