//! Rewrites what release 0.2.0 accepted and Luau does not: empty statements, a keyword directly
//! after a number, and line ends or zero bytes in quotes.

use memchr::memmem;

/// The source without those forms. It is tried only if the original does not compile.
pub fn rewrite(source: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(source.len());
    let mut rest = source;
    while !rest.is_empty() {
        let span = |is_part: fn(&u8) -> bool| rest.iter().take_while(|byte| is_part(byte)).count();
        let up_to = |end: &[u8]| memmem::find(rest, end).map_or(rest.len(), |at| at + end.len());
        let length = match rest {
            [b'"' | b'\'', ..] => {
                rest = copy_quoted(rest, &mut out);
                continue;
            }
            [b';', after @ ..] => {
                out.push(b' ');
                rest = after;
                continue;
            }
            [b'[', b'[', ..] | [b'-', b'-', b'[', b'[', ..] => up_to(b"]]"),
            [b'-', b'-', ..] => up_to(b"\n"),
            [b'0'..=b'9', ..] => span(|byte| byte.is_ascii_digit() || *byte == b'.'),
            _ => span(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').max(1),
        };
        let (token, after) = rest.split_at(length);
        out.extend_from_slice(token);
        let keywords: [&[u8]; 6] = [b"and", b"do", b"else", b"end", b"or", b"then"];
        if token[0].is_ascii_digit() && keywords.iter().any(|word| after.starts_with(word)) {
            out.push(b' ');
        }
        rest = after;
    }
    out
}

/// Copies the string that `text` begins with, and returns what follows it.
fn copy_quoted<'a>(text: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
    out.push(text[0]);
    let mut bytes = text[1..].iter();
    while let Some(&byte) = bytes.next() {
        match byte {
            b'\0' | b'\n' | b'\r' => out.extend(format!("\\{byte:03}").bytes()),
            b'\\' => out.extend([byte].iter().chain(bytes.next())),
            _ => out.push(byte),
        }
        if byte == text[0] {
            break;
        }
    }
    bytes.as_slice()
}
