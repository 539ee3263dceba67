//! The settings of a node.
//!
//! `table.rs` declares each setting once: its name, default, accepted values, help and the field
//! of [`Settings`] it becomes. A value comes from a flag, else from an environment variable, else
//! from the default. An empty value counts as not given, words may be in any case, and spaces
//! around a value are ignored.
//!
//! An invalid value, an unknown flag or an unknown `HYPERCACHE_` variable fails startup with a
//! one-line error that names the setting, the value and the expected format. Errors never include
//! secrets. [`otlp::Config`] reads the standard `OTEL_` variables, from the environment only.
//!
//! [`otlp::Config`]: crate::telemetry::otlp::Config

mod given;
pub mod security;
mod table;
mod value;

use std::ffi::OsString;
use std::time::Duration;

pub use table::{Setting, Settings, TABLE};
pub use value::{ByteSize, ListenAddr, MemoryLimit, Pinning};

use crate::duration::GoText;
use given::Given;

/// What the command line asks for.
#[derive(Debug)]
pub enum Invocation {
    Run(Box<Settings>),
    CheckConfig(Box<Settings>),
    /// Print this: the help, or the version.
    Print(String),
}

/// Why the settings are refused, in one line: control characters are shown as escapes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", one_line(.0))]
pub struct SettingsError(String);

fn one_line(text: &str) -> String {
    let shown = |char: char| match char.is_control() {
        true => char.escape_default().to_string(),
        false => char.to_string(),
    };
    text.chars().map(shown).collect()
}

/// How many of the largest bodies must fit into the buffer limit: a batch request takes three
/// times its body, and a part of the limit is for small requests only.
const BUFFERED_BODIES_MIN: u64 = 4;
/// The least that `auto` gives for `HYPERCACHE_BUFFER_LIMIT`.
const BUFFER_LIMIT_MIN: u64 = 256 << 20;
/// The least that `auto` gives for `HYPERCACHE_TOMBSTONE_TTL`.
const TOMBSTONE_TTL_MIN: Duration = Duration::from_secs(300);

impl Settings {
    /// Reads the command line (without the program's name) and the environment.
    pub fn from(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
        hostname: &str,
    ) -> Result<Invocation, SettingsError> {
        let env: Vec<(OsString, OsString)> = env.into_iter().collect();
        let mut given = Given::default();
        given.read_environment(&env)?;
        if let Some(text) = given.read_arguments(args)? {
            return Ok(Invocation::Print(text));
        }
        given.set_default("HYPERCACHE_NODE_ID", hostname);
        let mut settings = Self::read(&mut given, &env)?;
        settings.complete()?;
        let settings = Box::new(settings);
        Ok(match given.checks_only {
            true => Invocation::CheckConfig(settings),
            false => Invocation::Run(settings),
        })
    }

    /// Puts values in place of `auto`, and checks settings that limit each other.
    fn complete(&mut self) -> Result<(), SettingsError> {
        let buffers_min = BUFFERED_BODIES_MIN * self.body_limit.0;
        if self.buffer_limit.0 == 0 {
            self.buffer_limit.0 = buffers_min.max(BUFFER_LIMIT_MIN);
        }
        if self.tombstone_ttl.is_zero() {
            self.tombstone_ttl = TOMBSTONE_TTL_MIN.max(2 * self.hint_ttl);
        }
        if self.tombstone_ttl <= self.hint_ttl {
            return Err(SettingsError(format!(
                "HYPERCACHE_TOMBSTONE_TTL={}: expected more than HYPERCACHE_HINT_TTL={}, \
                 or a late hint could bring a deleted key back",
                GoText(self.tombstone_ttl),
                GoText(self.hint_ttl)
            )));
        }
        if self.buffer_limit.0 < buffers_min {
            return Err(SettingsError(format!(
                "HYPERCACHE_BUFFER_LIMIT={}: expected at least {BUFFERED_BODIES_MIN} times \
                 HYPERCACHE_BODY_LIMIT, {buffers_min} bytes, or large requests could never be served",
                self.buffer_limit.0
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
