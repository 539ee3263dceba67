//! The Lua tokenizer.

use memchr::memmem;

use super::{unserved, unsupported};
use crate::clients::redis::reply::Error;

#[derive(Clone, Debug, PartialEq)]
pub enum Token<'t> {
    /// An identifier or keyword.
    Name(&'t [u8]),
    /// A string literal, unquoted and unescaped.
    Text(Vec<u8>),
    Number(f64),
    /// An operator or punctuation.
    Symbol(&'static str),
}

/// Longer symbols come first, so that the longest match wins.
const SYMBOLS: &[&str] = &[
    "==", "~=", "<=", ">=", "..", "(", ")", "{", "}", "[", "]", "<", ">", "=", "+", "-", "*", "/",
    "%", "#", ",", ";", ".",
];

/// Splits a script into tokens.
///
/// # Errors
///
/// For a malformed or unsupported token.
pub fn tokens(text: &[u8]) -> Result<Vec<Token<'_>>, Error> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some(&first) = rest.first() {
        if first.is_ascii_whitespace() {
            rest = &rest[1..];
            continue;
        }
        if let Some(comment) = rest.strip_prefix(b"--") {
            rest = match comment.strip_prefix(b"[[") {
                Some(long) => until_brackets(long)?.1,
                None => &comment[memchr::memchr(b'\n', comment).unwrap_or(comment.len())..],
            };
            continue;
        }
        let token;
        (token, rest) = match first {
            b'a'..=b'z' | b'A'..=b'Z' | b'_' => {
                let (name, rest) =
                    split_while(rest, |byte| byte.is_ascii_alphanumeric() || byte == b'_');
                (Token::Name(name), rest)
            }
            b'0'..=b'9' => {
                let (digits, rest) =
                    split_while(rest, |byte| byte.is_ascii_digit() || byte == b'.');
                let number = number(digits).ok_or_else(|| unserved("malformed number"))?;
                (Token::Number(number), rest)
            }
            b'"' | b'\'' => until_quote(&rest[1..], first)?,
            _ if rest.starts_with(b"[[") => {
                let (text, rest) = until_brackets(&rest[2..])?;
                (Token::Text(text.to_vec()), rest)
            }
            _ => {
                let mut symbols = SYMBOLS.iter();
                let symbol = symbols.find(|symbol| rest.starts_with(symbol.as_bytes()));
                let symbol = symbol.ok_or_else(|| unsupported(&[first]))?;
                (Token::Symbol(symbol), &rest[symbol.len()..])
            }
        };
        tokens.push(token);
    }
    Ok(tokens)
}

fn number<N: std::str::FromStr>(digits: &[u8]) -> Option<N> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Splits `text` at the first byte that fails `is_such`.
fn split_while(text: &[u8], is_such: fn(u8) -> bool) -> (&[u8], &[u8]) {
    let length = text.iter().position(|&byte| !is_such(byte));
    text.split_at(length.unwrap_or(text.len()))
}

/// Splits a long string or comment at its `]]`, into the content and the remaining input.
fn until_brackets(text: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    let end = memmem::find(text, b"]]").ok_or_else(|| unserved("'[[' is not closed"))?;
    Ok((&text[..end], &text[end + 2..]))
}

/// Reads a string up to its closing quote. Returns the token and the remaining input.
fn until_quote(text: &[u8], quote: u8) -> Result<(Token<'_>, &[u8]), Error> {
    let mut content = Vec::new();
    let mut rest = text;
    loop {
        let byte = rest.split_off_first();
        match *byte.ok_or_else(|| unserved("a quote is not closed"))? {
            byte if byte == quote => return Ok((Token::Text(content), rest)),
            b'\\' => {
                let (digits, _) =
                    split_while(&rest[..rest.len().min(3)], |byte| byte.is_ascii_digit());
                let (byte, length) = match rest.first() {
                    Some(b'0'..=b'9') => (number(digits), digits.len()),
                    Some(b'n') => (Some(b'\n'), 1),
                    Some(b'r') => (Some(b'\r'), 1),
                    Some(b't') => (Some(b'\t'), 1),
                    Some(&byte @ (b'\\' | b'"' | b'\'' | b'\n')) => (Some(byte), 1),
                    _ => (None, 0),
                };
                content.push(byte.ok_or_else(|| unserved("invalid escape sequence"))?);
                rest = &rest[length..];
            }
            byte => content.push(byte),
        }
    }
}
