//! The dashboard: the files in `dashboard/`, served as they are, without a build step.
//!
//! They contain no data and need no credentials. The page's Content Security Policy allows only
//! scripts, styles and requests from this node, nothing inline, and no text that becomes markup.

use crate::http::Status;
use crate::server::{ApiError, ResponseWriter};

const PAGE: &str = include_str!("dashboard/index.html");

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("dashboard/", $name)))),*]
    };
}

/// What the page loads from `/dashboard/`, by name.
const FILES: &[(&str, &str)] = files![
    "api.js",
    "charts.js",
    "dom.js",
    "format.js",
    "inspector.js",
    "internals.js",
    "main.js",
    "model.js",
    "overview.js",
    "profile.js",
    "style.css",
    "table.js",
    "usage.js",
    "verdict.js",
];

/// What the page links to. Text will do: browsers can jump to a heading in it.
const RUNBOOKS: &str = include_str!("../../../docs/operations.md");

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: &[(&str, &[u8])] = &[
    ("Content-Security-Policy", POLICY.as_bytes()),
    ("X-Content-Type-Options", b"nosniff"),
    ("Referrer-Policy", b"no-referrer"),
    ("Cache-Control", b"no-cache"),
];

pub fn respond(writer: &mut ResponseWriter<'_>) {
    let body = PAGE.as_bytes();
    writer.respond(Status::Ok, "text/html; charset=utf-8", body, HEADERS);
}

pub fn respond_with_file(name: &[u8], writer: &mut ResponseWriter<'_>) -> Result<(), ApiError> {
    let file = FILES.iter().find(|(known, _)| known.as_bytes() == name);
    let (name, body) = file.ok_or_else(|| ApiError::not_found("no such file"))?;
    let media_type = match name.ends_with(".css") {
        true => "text/css; charset=utf-8",
        false => "text/javascript; charset=utf-8",
    };
    writer.respond(
        Status::Ok,
        media_type,
        without_comments(body).as_bytes(),
        HEADERS,
    );
    Ok(())
}

/// Empties the lines that are only a comment or a type annotation. Line numbers stay.
fn without_comments(file: &str) -> String {
    let is_comment = |line: &str| {
        line.starts_with("//") || line.starts_with("/*") && line.find("*/") == Some(line.len() - 2)
    };
    let lines = file
        .lines()
        .map(|line| if is_comment(line.trim()) { "" } else { line });
    Vec::from_iter(lines).join("\n")
}

pub fn respond_with_runbooks(writer: &mut ResponseWriter<'_>) {
    let headers: &[(&str, &[u8])] = &[("X-Content-Type-Options", b"nosniff")];
    let body = RUNBOOKS.as_bytes();
    writer.respond(Status::Ok, "text/plain; charset=utf-8", body, headers);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> String {
        let files = FILES.iter().map(|(_, text)| without_comments(text));
        files.chain([PAGE.to_owned()]).collect()
    }

    #[test]
    fn the_policy_allows_nothing_inline_and_nothing_from_elsewhere() {
        let sources = POLICY
            .split(';')
            .flat_map(|it| it.split_whitespace().skip(1));
        for source in sources {
            let allowed = ["'none'", "'self'", "data:", "'script'"];
            assert!(allowed.contains(&source), "{source}");
        }
        assert!(POLICY.starts_with("default-src 'none';"));
    }

    #[test]
    fn every_file_that_is_loaded_is_served_and_no_other() {
        let everything = everything();
        let named = |before| everything.split(before).skip(1);
        let loaded = named(" from \"./").chain(named("=\"dashboard/"));
        let mut loaded = Vec::from_iter(loaded.filter_map(|rest| rest.split('"').next()));
        loaded.sort_unstable();
        loaded.dedup();
        assert_eq!(loaded, Vec::from_iter(FILES.iter().map(|(name, _)| *name)));
    }

    #[test]
    fn the_page_fetches_nothing_from_elsewhere() {
        let page = everything().replace("http://www.w3.org/2000/svg", "");
        for elsewhere in ["http:", "https:", "ws:", "wss:", "@import", "url(", "\"//"] {
            assert!(!page.contains(elsewhere), "{elsewhere}");
        }
    }

    #[test]
    fn the_page_has_nothing_its_policy_forbids() {
        let markup = PAGE.to_ascii_lowercase();
        for inline in ["style=", "<style", "<script>", "javascript:"] {
            assert!(!markup.contains(inline), "{inline}");
        }
        let handler = |word: &str| word.starts_with("on") && word.contains('=');
        let mut words = markup.split_ascii_whitespace();
        assert_eq!(words.find(|word| handler(word)), None);
    }

    #[test]
    fn the_page_makes_text_of_what_it_is_told() {
        let script = everything();
        for sink in ["innerHTML", "outerHTML", "insertAdjacent", "document.write"] {
            assert!(!script.contains(sink), "{sink}");
        }
        for other in ["eval(", "Function(", "localStorage", "document.cookie"] {
            assert!(!script.contains(other), "{other}");
        }
    }

    #[test]
    fn every_runbook_that_the_page_names_is_there() {
        let everything = everything();
        let headings = RUNBOOKS.lines().filter_map(|line| line.strip_prefix("## "));
        let named = |heading: &&str| everything.contains(&format!("\"{heading}\""));
        let found: Vec<&str> = headings.filter(named).collect();
        let expected = [
            "Replica loss",
            "A node is awaited",
            "A node is in the wrong zone",
            "Split brain",
            "A broken link",
            "Lost majority",
            "Hint queue overflow",
            "Bootstrap stuck",
            "Slow requests",
            "Memory",
            "A hash tag fills a core",
            "Refused requests",
            "Nobody gets in",
            "Clocks apart",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn the_page_is_small() {
        let bytes = everything().len();
        assert!(bytes <= 80 << 10, "{bytes} bytes");
    }
}
