//! Recognises mistakes with secrets: text that was not meant as a token, and secrets in the wrong
//! place, which no message may repeat.

/// The text inside a pair of quotes, which `docker run --env-file` leaves in a value.
pub fn unquoted(text: &str) -> Option<&str> {
    ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

/// Whether a shell, a kubelet or a template was meant to replace this text, or wrote it for a value
/// that was missing.
pub fn is_placeholder(text: &str) -> bool {
    let text = unquoted(text).unwrap_or(text);
    let is_between = |(open, close)| text.starts_with(open) && text.ends_with(close);
    // A generated password may start with `$` too, but it does not look like a variable's name.
    let is_variable = text.strip_prefix('$').is_some_and(|name| {
        let is_upper_case = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
        name.len() >= "TOKEN".len() && name.bytes().all(is_upper_case)
    });
    [("${", "}"), ("$(", ")"), ("{{", "}}")]
        .into_iter()
        .any(is_between)
        || is_variable
        || ["~", "null", "<nil>", "undefined"].contains(&text)
}

/// Whether such a placeholder is a part of this text, as in `cache-${HOSTNAME}`.
pub fn has_placeholder(text: &str) -> bool {
    is_placeholder(text) || ["${", "$(", "{{"].iter().any(|open| text.contains(open))
}

/// What is wrong with a token. It displays as the reason, without the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenMistake {
    /// Anyone can guess it, so it must not let anyone in.
    #[error(
        "the token is a placeholder such as ${{NAME}}, and variables are not expanded here: write the token itself"
    )]
    Placeholder,
    /// It stays as it is, because clients and peers that share the file send the quotes too.
    #[error("the token has quotes around it, and clients must send them too: remove them")]
    Quoted,
    #[error("the token starts with a variable's name, and clients must send that too: remove it")]
    Assignment,
}

impl TokenMistake {
    pub fn of(token: &str) -> Option<Self> {
        if is_placeholder(token) {
            Some(Self::Placeholder)
        } else if unquoted(token).is_some() {
            Some(Self::Quoted)
        } else if token.starts_with("HYPERCACHE_") && token.contains('=') {
            Some(Self::Assignment)
        } else {
            None
        }
    }
}

/// Whether text that was given as something else may be a key, a token or a URL with a password.
pub fn may_be_secret(text: &str) -> bool {
    /// Shorter than any generated token, longer than the words of names and addresses.
    const RANDOM_BYTES_MIN: usize = 16;
    let is_random = |word: &str| {
        word.len() >= RANDOM_BYTES_MIN && word.bytes().any(|byte| byte.is_ascii_alphabetic())
    };
    let is_base64 = |char: char| char.is_ascii_alphanumeric() || char == '+';
    let has_password = text.split(',').any(|address| {
        let user = address.rsplit_once('@').map(|(user, _)| user);
        user.is_some_and(|user| user.contains(':'))
    });
    is_file_contents(text) || has_password || text.split(|char| !is_base64(char)).any(is_random)
}

/// Whether this is what a file holds, as opposed to its path.
pub fn is_file_contents(text: &str) -> bool {
    text.contains("-----BEGIN") || text.contains('\n')
}

/// Whether the name of a file that cannot be read is safe to show. Any word may be a token that was
/// given in place of its file, so it must start like a path or end like a file's name.
pub fn is_surely_path(text: &str) -> bool {
    const EXTENSIONS: [&str; 8] = ["pem", "key", "crt", "cer", "yaml", "yml", "json", "txt"];
    let is_folder = |name: &str| name.bytes().all(|byte| byte.is_ascii_lowercase());
    let starts_like_path = match text.split('/').collect::<Vec<_>>()[..] {
        ["." | ".." | "~", _, ..] => true,
        ["", folder, ..] => is_folder(folder),
        _ => false,
    };
    let extension = text.rsplit_once('.').map(|(_, extension)| extension);
    starts_like_path || extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_told_from_passwords() {
        for text in ["${A}", "\"${A:-b}\"", "$(A)", "{{a}}", "$CACHE_TOKEN", "~"] {
            assert!(is_placeholder(text), "{text}");
        }
        for text in ["$x9Kq2", "$ECRET1", "a${b}", "$2b$04$abc", "nullable", "$"] {
            assert!(!is_placeholder(text), "{text}");
        }
    }

    #[test]
    fn paths_are_told_from_tokens() {
        for text in ["/run/secrets/token", "./token", "tls.key", "a/policy.yaml"] {
            assert!(is_surely_path(text), "{text}");
        }
        for text in ["hunter2", "/x9Kq+2/abc=", "eyJhbGc.eyJzdWI.c2ln", "a/b"] {
            assert!(!is_surely_path(text), "{text}");
        }
    }
}
