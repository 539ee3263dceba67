//! Logs on standard error: JSON lines, or plain lines if that is a terminal.
//!
//! One object per event: `timestamp` (RFC 3339, UTC), `level`, `message`, and the
//! event's own fields beside them. Data cores log rarely (accept failures, slow requests,
//! broken invariants), never per request.
//!
//! A dedicated thread writes the lines, so a slow reader of stderr blocks no other thread. Once
//! [`LINES_WAITING_MAX`] lines are queued, new ones are dropped and counted. If stderr is closed,
//! the node keeps running without logs. At exit, [`flush`] waits briefly for the queue.
//!
//! `tracing-appender` is not used because it can hang at exit: if its queue is full it prints to
//! stdout, which blocks when both streams have the same slow reader.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, Sender, bounded};
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

const LINES_WAITING_MAX: usize = 1024;

/// How long the end of the process waits until its last lines are written.
const FLUSH_MAX: Duration = Duration::from_secs(1);

enum Entry {
    Line(String),
    /// Answered once everything before it is written.
    Mark(Sender<()>),
}

/// Where lines go, once logging has started.
static QUEUE: OnceLock<Sender<Entry>> = OnceLock::new();
static LEVEL: OnceLock<reload::Handle<LevelFilter, Registry>> = OnceLock::new();
static LOST: AtomicU64 = AtomicU64::new(0);

fn enqueue(text: String) {
    let sent = QUEUE.get().map(|queue| queue.try_send(Entry::Line(text)));
    if !matches!(sent, Some(Ok(()))) {
        LOST.fetch_add(1, Ordering::Relaxed);
    }
}

/// An event's line with its control characters as JSON escapes, which suit both formats. Any field
/// can hold a client's bytes, and those must neither steer a terminal nor begin another line.
pub fn printable(line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    for character in line.strip_suffix('\n').unwrap_or(line).chars() {
        match character {
            '\n' => out.push_str("\\n"),
            _ if is_hidden(character) => {
                let mut units = [0; 2];
                let units = character.encode_utf16(&mut units).iter();
                out.extend(units.map(|unit| format!("\\u{unit:04x}")));
            }
            _ => out.push(character),
        }
    }
    out + "\n"
}

/// Whether a character controls a terminal, is invisible, or reorders the text around it.
pub fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// An error's text with its hidden characters escaped. It may be printed before logging starts.
pub(crate) fn one_line(text: &str) -> String {
    let shown = |char: char| match is_hidden(char) {
        true => char.escape_default().to_string(),
        false => char.to_string(),
    };
    text.chars().map(shown).collect()
}

/// Takes one event's line per write.
struct Queue;

impl Write for Queue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        enqueue(printable(&String::from_utf8_lossy(bytes)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts logging events of at least this severity.
pub fn init(level: Level) -> io::Result<()> {
    let (sender, receiver) = bounded(LINES_WAITING_MAX);
    thread::Builder::new()
        .name("logs".to_owned())
        .spawn(move || write_lines(&receiver))?;
    // Started once: a second queue would be dropped, and its thread would end.
    let _ = QUEUE.set(sender);
    let (filter, handle) = reload::Layer::new(LevelFilter::from(level));
    let _ = LEVEL.set(handle);
    let filtered = Registry::default().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        .with_target(false)
        .with_writer(|| Queue);
    match io::stderr().is_terminal() {
        true => filtered
            .with(lines.with_timer(time_of_day as fn(&mut Writer<'_>) -> fmt::Result))
            .init(),
        false => filtered.with(lines.json().flatten_event(true)).init(),
    }
    Ok(())
}

pub(super) fn set_level(level: Level) {
    if let Some(handle) = LEVEL.get() {
        let _ = handle.reload(level);
    }
}

/// Writes a time such as `14:03:59Z`.
fn time_of_day(writer: &mut Writer<'_>) -> fmt::Result {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    writer.write_str(now.split_once('T').map_or(&now, |(_, time)| time))
}

/// Writes text between the log lines, but only to a terminal.
pub fn tell_person(text: &str) {
    if io::stderr().is_terminal() {
        enqueue(text.to_owned());
    }
}

fn write_lines(entries: &Receiver<Entry>) {
    let mut stderr = io::stderr();
    for entry in entries {
        match entry {
            // A node outlives its log reader.
            Entry::Line(line) => {
                let _ = stderr.write_all(line.as_bytes());
            }
            Entry::Mark(reached) => {
                let _ = reached.try_send(());
            }
        }
    }
}

/// Waits until what was logged so far is written, for a second at most.
pub fn flush() {
    let Some(queue) = QUEUE.get() else {
        return;
    };
    let (sender, reached) = bounded(1);
    if queue.send_timeout(Entry::Mark(sender), FLUSH_MAX).is_ok() {
        let _ = reached.recv_timeout(FLUSH_MAX);
    }
}

pub fn lost() -> u64 {
    LOST.load(Ordering::Relaxed)
}

/// Says why the start failed, in one plain line: a person reads it, not a log collector.
pub fn start_error(reason: &str) {
    flush();
    let _ = writeln!(io::stderr(), "hypercache: {reason}");
}
