//! Text files as editors and shells write them.

/// Windows tools start a file with a byte order mark, or write UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    match is_malformed {
        true => Err("expected UTF-8".to_owned()),
        false => Ok(text.into_owned()),
    }
}

/// The number of each line, and its words before any `#` comment. A lone CR ends a line too.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, impl Iterator<Item = &str>)> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    (1..).zip(lines.map(|line| {
        line.split_whitespace()
            .take_while(|it| !it.starts_with('#'))
    }))
}
