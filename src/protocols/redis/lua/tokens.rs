//! Cuts Lua source into tokens, exactly enough to rewrite it.

use memchr::memmem;

/// The strings, comments, words, digits and symbols of a source. Joined, they are the source again.
pub fn of(mut source: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || source.split_off(..first_length(source)?))
}

/// Whether a token is white space or a comment.
pub fn is_blank(token: &[u8]) -> bool {
    token.starts_with(b"--") || token.trim_ascii().is_empty()
}

fn first_length(text: &[u8]) -> Option<usize> {
    let span = |is_part: fn(&u8) -> bool| text.iter().take_while(|byte| is_part(byte)).count();
    Some(match text {
        [] => return None,
        [b'"' | b'\'', ..] => quoted_length(text),
        [b'[', ..] => bracketed_length(text).unwrap_or(1),
        [b'-', b'-', comment @ ..] => {
            2 + bracketed_length(comment)
                .or_else(|| memchr::memchr2(b'\n', b'\r', comment))
                .unwrap_or(comment.len())
        }
        [b'.', ..] => span(|byte| *byte == b'.'),
        [b'0'..=b'9', ..] => span(|byte| byte.is_ascii_digit() || *byte == b'.'),
        _ => span(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').max(1),
    })
}

fn quoted_length(text: &[u8]) -> usize {
    let mut at = 1;
    while text.get(at).is_some_and(|&byte| byte != text[0]) {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    text.len().min(at + 1)
}

/// The length of `[[…]]` or `[=[…]=]`, if the text begins with one.
fn bracketed_length(text: &[u8]) -> Option<usize> {
    let after = text.strip_prefix(b"[")?;
    let signs = &after[..after.iter().position(|&byte| byte != b'=')?];
    (after[signs.len()] == b'[').then(|| {
        let end = [b"]", signs, b"]"].concat();
        memmem::find(text, &end).map_or(text.len(), |at| at + end.len())
    })
}
