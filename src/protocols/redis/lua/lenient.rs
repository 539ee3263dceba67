//! Rewrites forms that Luau refuses, most of which Lua 5.1 accepts. It is tried only if the original
//! does not compile.

use super::tokens;

/// The source without these forms in quotes: line ends, zero bytes, and a `\x` or `\u` that is no escape.
pub fn strings(source: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(source.len());
    for token in tokens::of(source) {
        match token {
            [b'"' | b'\'', ..] => copy_quoted(token, &mut out),
            _ => out.extend_from_slice(token),
        }
    }
    out
}

/// The source without semicolons, which may be empty statements, and with a space between a number
/// and a keyword.
pub fn statements(source: &[u8]) -> Vec<u8> {
    let keywords: [&[u8]; 6] = [b"and", b"do", b"else", b"end", b"or", b"then"];
    let mut out = Vec::with_capacity(source.len());
    let mut follows_number = false;
    for token in tokens::of(source) {
        if follows_number && keywords.iter().any(|word| token.starts_with(word)) {
            out.push(b' ');
        }
        out.extend_from_slice(if token == b";" { b" " } else { token });
        follows_number = token[0].is_ascii_digit();
    }
    out
}

fn copy_quoted(text: &[u8], out: &mut Vec<u8>) {
    let mut bytes = text.iter();
    while let Some(&byte) = bytes.next() {
        match byte {
            b'\0' | b'\n' | b'\r' => out.extend(format!("\\{byte:03}").bytes()),
            // Lua 5.1 drops the backslash.
            b'\\' if is_malformed_escape(bytes.as_slice()) => {}
            b'\\' => out.extend([byte].iter().chain(bytes.next())),
            _ => out.push(byte),
        }
    }
}

/// Whether Luau refuses this text after a backslash.
fn is_malformed_escape(text: &[u8]) -> bool {
    let digits = |text: &[u8]| text.iter().take_while(|it| it.is_ascii_hexdigit()).count();
    match text {
        [b'x', code @ ..] => digits(code) < 2,
        [b'u', b'{', code @ ..] => digits(code) == 0 || code.get(digits(code)) != Some(&b'}'),
        _ => text.starts_with(b"u"),
    }
}
