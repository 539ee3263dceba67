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

/// Shows bytes on one line without letting them control the terminal.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char.is_control() {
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

/// Like [`printable`], but keeps tabs and line ends.
pub fn printable_lines(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for piece in bytes.split_inclusive(|byte| b"\t\n".contains(byte)) {
        let mut ends = ["\r\n", "\n", "\t"].into_iter();
        let end = ends
            .find(|end| piece.ends_with(end.as_bytes()))
            .unwrap_or_default();
        text += &printable(&piece[..piece.len() - end.len()]);
        text += end;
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
    fn control_characters_and_invalid_bytes_are_escaped() {
        assert_eq!(
            printable(b"caf\xc3\xa9\n\x1b[2J\xff"),
            r"café\n\u{1b}[2J\xff"
        );
    }
}
