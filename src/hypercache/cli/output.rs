//! Writes results to standard output and notes to standard error.

use std::fmt::Write as _;
use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::failure::Failure;
use crate::namespace::Namespace;
use crate::telemetry::logs;

pub fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(bytes).and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::OutputClosed,
        _ => Failure::Failed(format!("cannot write to standard output: {error}")),
    })
}

pub fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{text}\n").as_bytes())
}

pub fn json(value: &Value) -> Result<(), Failure> {
    bytes(json_line(value).as_bytes())
}

/// JSON lets DEL and the C1 controls stand in strings, but some terminals obey them.
pub fn json_line(value: &Value) -> String {
    logs::printable(&value.to_string())
}

pub fn to_standard_error(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

pub fn note(text: &str) {
    to_standard_error(&format!("hypercache: {}", printable(text.as_bytes())));
}

/// Shows bytes on one line, without letting them control the terminal or hide in the text.
pub fn printable(bytes: &[u8]) -> String {
    escaped(bytes, |_| false)
}

/// Like [`printable`], but keeps tabs, line ends, and the joiner within an emoji.
pub fn printable_lines(bytes: &[u8]) -> String {
    escaped(bytes, |rest| {
        rest.starts_with(['\t', '\n', '\u{200d}']) || rest.starts_with("\r\n")
    })
}

/// `is_kept` gets the text from a hidden character on.
fn escaped(bytes: &[u8], is_kept: fn(&str) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (at, char) in chunk.valid().char_indices() {
            match logs::is_hidden(char) && !is_kept(&chunk.valid()[at..]) {
                true => text.extend(char.escape_default()),
                false => text.push(char),
            }
        }
        for byte in chunk.invalid() {
            // Writing to a string does not fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// A key in JSON: `key` if it is UTF-8, and otherwise `key_base64`.
pub fn key_json(namespace: &Namespace, key: &[u8]) -> Value {
    match std::str::from_utf8(key) {
        Ok(text) => json!({"namespace": namespace.name(), "key": text}),
        Err(_) => json!({"namespace": namespace.name(), "key_base64": STANDARD.encode(key)}),
    }
}

/// Aligns rows in columns.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths);
        let cells: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hidden_characters_of_a_text_are_escaped() {
        let text = "می\u{200c}روم \u{202e}gpj.exe\u{e0041}\r\n";
        let shown = r"می\u{200c}روم \u{202e}gpj.exe\u{e0041}";
        assert_eq!(printable(text.as_bytes()), format!(r"{shown}\r\n"));
        assert_eq!(printable_lines(text.as_bytes()), format!("{shown}\r\n"));
        let line = json_line(&json!(text));
        assert!(line.contains(r"\u202egpj"), "{line}");
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
    }

    #[test]
    fn control_characters_and_invalid_bytes_are_escaped() {
        assert_eq!(
            printable(b"caf\xc3\xa9\n\x1b[2J\xff"),
            r"café\n\u{1b}[2J\xff"
        );
    }
}
