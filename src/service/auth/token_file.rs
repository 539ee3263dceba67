//! The token file: one token per line, with `#` comments.

use super::mistakes::TokenMistake;
use super::text_file;

const TOKENS_MAX: usize = 64;

/// Returns the tokens of a file, and adds to `warnings`. No message repeats a token.
///
/// # Errors
///
/// The first line that cannot be a token, or that there are no tokens or too many.
pub fn parse(text: &str, warnings: &mut Vec<String>) -> Result<Vec<String>, String> {
    let mut tokens = Vec::new();
    let mut ignored = None;
    for (number, mut words) in text_file::lines(text) {
        let Some(token) = words.next() else {
            continue;
        };
        let is_visible = token.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_visible || words.next().is_some() {
            return Err(format!(
                "line {number}: expected one token of visible ASCII characters without spaces, \
                 or a comment that starts with #"
            ));
        }
        let why_ignored = match TokenMistake::of(token) {
            Some(mistake @ TokenMistake::Placeholder) => mistake.to_string(),
            _ if is_heading(token) => "this is a heading or a rule: start comments with #".into(),
            mistake => {
                warnings.extend(mistake.map(|mistake| format!("line {number}: {mistake}")));
                tokens.push(token.to_owned());
                continue;
            }
        };
        let warning = format!("line {number} is ignored: {why_ignored}");
        ignored.get_or_insert_with(|| warning.clone());
        warnings.push(warning);
    }
    if !(1..=TOKENS_MAX).contains(&tokens.len()) {
        let why = ignored.unwrap_or_else(|| "a line that starts with # is a comment".to_owned());
        return Err(format!(
            "expected 1 to {TOKENS_MAX} tokens, one a line; {why}"
        ));
    }
    Ok(tokens)
}

/// Whether a line is `---`, `[production]`, `tokens:` or the like, which anyone could guess.
fn is_heading(line: &str) -> bool {
    let in_brackets = || line.strip_prefix('[')?.strip_suffix(']');
    let title = line.strip_suffix(':').or_else(in_brackets);
    let is_words = |title: &str| {
        let is_plain = |byte: u8| byte.is_ascii_alphabetic() || b"-_".contains(&byte);
        title.bytes().all(is_plain)
    };
    title.is_some_and(is_words) || line.bytes().all(|byte| b"-=*_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (Vec<String>, Vec<String>) {
        let mut warnings = Vec::new();
        (parse(text, &mut warnings).unwrap(), warnings)
    }

    #[test]
    fn comments_are_not_tokens() {
        let (tokens, warnings) = read("#production\r\n  # two words\none # ours\n\nt#wo\rthree\n");
        assert_eq!(tokens, ["one", "t#wo", "three"]);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn guessable_lines_are_ignored_with_a_warning() {
        let (tokens, warnings) = read("---\n[production]\ntokens:\n${TOKEN}\nreal\n");
        assert_eq!(tokens, ["real"]);
        assert_eq!(warnings.len(), 4);
        assert!(warnings[3].starts_with("line 4 is ignored: the token is a placeholder"));
    }

    #[test]
    fn doubtful_tokens_stay_and_are_named_by_their_line() {
        let (tokens, warnings) = read("\"hunter2\"\nHYPERCACHE_AUTH_TOKEN=hunter2\n");
        assert_eq!(tokens, ["\"hunter2\"", "HYPERCACHE_AUTH_TOKEN=hunter2"]);
        assert!(warnings[0].starts_with("line 1: the token has quotes"));
        assert!(warnings[1].starts_with("line 2: the token starts with a variable"));
        assert!(!warnings.concat().contains("hunter2"));
    }

    #[test]
    fn a_file_without_a_usable_token_is_refused_with_the_cause() {
        for (text, cause) in [
            ("#hunter2\n", "is a comment"),
            ("${TOKEN}", "placeholder"),
            ("a\nBearer hunter2", "line 2"),
        ] {
            let error = parse(text, &mut Vec::new()).unwrap_err();
            assert!(
                error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
