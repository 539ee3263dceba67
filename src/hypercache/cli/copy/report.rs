//! Accounts for every key of a copy: it is copied, perhaps without some attributes, or skipped for a reason.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use super::Item;
use crate::cli::failure::Failure;
use crate::cli::output::{self, printable};
use crate::namespace::Namespace;

/// How many keys that were left behind the summary names.
const EXAMPLES_MAX: usize = 20;

/// How often progress is logged where there is no terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const BAR_STEPS: u64 = 1000;
const BAR: &str = "{elapsed_precise} [{bar:25}] {percent:>3}% {msg}";
const SPINNER: &str = "{elapsed_precise} {spinner} {msg}";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The destination has the key.
    Exists,
    /// It expired, or was deleted after it was listed.
    Expired,
    /// The type of the value, which the destination cannot store.
    Type(String),
    /// The destination refuses the key, the value or the caller.
    Refused,
    /// The source does not give it out.
    Unreadable,
}

impl Reason {
    /// Whether the destination lacks data that the source has.
    fn is_loss(&self) -> bool {
        !matches!(self, Self::Exists | Self::Expired)
    }

    /// For programs.
    fn code(&self) -> String {
        match self {
            Self::Exists => "exists".into(),
            Self::Expired => "expired".into(),
            Self::Type(name) => format!("type:{name}"),
            Self::Refused => "refused".into(),
            Self::Unreadable => "unreadable".into(),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Exists => "already at the destination; --overwrite replaces them".into(),
            Self::Expired => "expired or deleted".into(),
            Self::Type(name) => format!("of the unsupported type {}", printable(name.as_bytes())),
            Self::Refused => "refused by the destination".into(),
            Self::Unreadable => "unreadable at the source".into(),
        }
    }
}

struct Skipped {
    namespace: Namespace,
    key: Vec<u8>,
    reason: Reason,
    detail: String,
}

impl Skipped {
    fn json(&self) -> Value {
        let mut line = output::key_json(&self.namespace, &self.key);
        line["reason"] = self.reason.code().into();
        if !self.detail.is_empty() {
            line["detail"] = self.detail.as_str().into();
        }
        line
    }

    fn text(&self) -> String {
        let why = match self.detail.as_str() {
            "" => self.reason.text(),
            detail => printable(detail.as_bytes()),
        };
        format!("  {}: {why}", key_text(&self.namespace, &self.key))
    }
}

fn key_text(namespace: &Namespace, key: &[u8]) -> String {
    let key: String = printable(key).chars().take(100).collect();
    format!("{key} in namespace {}", namespace.name())
}

#[derive(Default)]
pub struct Summary {
    copied: u64,
    value_bytes: u64,
    skipped: BTreeMap<Reason, u64>,
    /// For each attribute, how many keys were copied without it, and the first of them.
    dropped: BTreeMap<&'static str, (u64, String)>,
    examples: Vec<Skipped>,
    warnings: Vec<String>,
    /// Whether keys that cannot be named may be missing at the destination.
    has_doubts: bool,
    error: Option<String>,
    elapsed: Duration,
}

struct State {
    summary: Summary,
    /// Takes every skipped key.
    file: Option<BufWriter<File>>,
    /// When progress was last logged; `None` if it is not logged.
    logged_at: Option<Instant>,
}

/// Shared by all threads of a copy.
pub struct Report {
    state: Mutex<State>,
    bar: ProgressBar,
    started: Instant,
}

fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template);
    style
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .progress_chars("=> ")
}

fn unwritable(error: io::Error) -> Failure {
    Failure::Failed(format!("--report: cannot write the file: {error}"))
}

impl Report {
    pub fn start(file: Option<&Path>, is_quiet: bool) -> Result<Self, Failure> {
        let file = file.map(File::create).transpose().map_err(unwritable)?;
        let (started, is_terminal) = (Instant::now(), io::stderr().is_terminal());
        let mut bar = ProgressBar::hidden();
        if is_terminal && !is_quiet {
            bar = ProgressBar::no_length().with_style(style(SPINNER));
            bar.enable_steady_tick(Duration::from_millis(200));
        }
        let state = State {
            summary: Summary::default(),
            file: file.map(BufWriter::new),
            logged_at: (!is_terminal && !is_quiet).then_some(started),
        };
        Ok(Self {
            state: Mutex::new(state),
            bar,
            started,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn copied(&self, items: &[Item]) {
        let mut state = self.state();
        state.summary.copied += items.len() as u64;
        state.summary.value_bytes += items
            .iter()
            .map(|item| item.value.len() as u64)
            .sum::<u64>();
        self.show(&mut state);
    }

    pub fn skip(
        &self,
        namespace: &Namespace,
        key: &[u8],
        reason: Reason,
        detail: &str,
    ) -> Result<(), Failure> {
        let State { summary, file, .. } = &mut *self.state();
        *summary.skipped.entry(reason.clone()).or_default() += 1;
        let is_example = reason.is_loss() && summary.examples.len() < EXAMPLES_MAX;
        if !is_example && file.is_none() {
            return Ok(());
        }
        let skipped = Skipped {
            namespace: *namespace,
            key: key.to_vec(),
            reason,
            detail: detail.to_owned(),
        };
        if let Some(file) = file {
            writeln!(file, "{}", skipped.json()).map_err(unwritable)?;
        }
        summary.examples.extend(is_example.then_some(skipped));
        Ok(())
    }

    /// The item is copied without these attributes.
    pub fn dropped(&self, item: &Item, attributes: &[&'static str]) -> Result<(), Failure> {
        if attributes.is_empty() {
            return Ok(());
        }
        let State { summary, file, .. } = &mut *self.state();
        for attribute in attributes {
            let first = || (0, key_text(&item.namespace, &item.key));
            summary.dropped.entry(attribute).or_insert_with(first).0 += 1;
        }
        if let Some(file) = file {
            let mut line = output::key_json(&item.namespace, &item.key);
            line["reason"] = "dropped".into();
            line["detail"] = attributes.join(" ").into();
            writeln!(file, "{line}").map_err(unwritable)?;
        }
        Ok(())
    }

    /// This share of the source, from 0 to 1, has been read.
    pub fn progress(&self, share: f64) {
        if self.bar.length().is_none() {
            self.bar.set_style(style(BAR));
            self.bar.set_length(BAR_STEPS);
        }
        self.bar
            .set_position((share.min(1.0) * BAR_STEPS as f64) as u64);
        self.show(&mut self.state());
    }

    /// Tells the user, once.
    pub fn warn(&self, text: &str) {
        let warnings = &mut self.state().summary.warnings;
        if !warnings.iter().any(|known| known == text) {
            warnings.push(text.to_owned());
            self.bar
                .suspend(|| output::note(&format!("warning: {text}")));
        }
    }

    /// Warns that the destination may lack keys that cannot be named. The copy is then incomplete.
    pub fn doubt(&self, text: &str) {
        self.warn(text);
        self.state().summary.has_doubts = true;
    }

    fn show(&self, state: &mut State) {
        let Summary {
            copied,
            value_bytes,
            skipped,
            ..
        } = &state.summary;
        let skipped: u64 = skipped.values().sum();
        let rate = (copied + skipped) as f64 / self.started.elapsed().as_secs_f64();
        let message = format!(
            "{} copied ({}), {} skipped, {} keys/s",
            HumanCount(*copied),
            HumanBytes(*value_bytes),
            HumanCount(skipped),
            HumanCount(rate as u64)
        );
        if state
            .logged_at
            .is_some_and(|at| at.elapsed() >= LOG_INTERVAL)
        {
            state.logged_at = Some(Instant::now());
            output::note(&message);
        }
        self.bar.set_message(message);
    }

    pub fn finish(self, failure: Option<&Failure>) -> Summary {
        let flushed = self.state().file.as_mut().map(Write::flush);
        if let Some(Err(error)) = flushed {
            self.doubt(&unwritable(error).to_string());
        }
        self.bar.finish_and_clear();
        Summary {
            error: failure.map(Failure::to_string),
            elapsed: self.started.elapsed(),
            ..std::mem::take(&mut self.state().summary)
        }
    }
}

impl Summary {
    fn left_behind(&self) -> u64 {
        let losses = self.skipped.iter().filter(|(reason, _)| reason.is_loss());
        losses.map(|(_, count)| count).sum()
    }

    pub fn is_complete(&self) -> bool {
        self.error.is_none()
            && !self.has_doubts
            && self.left_behind() == 0
            && self.dropped.is_empty()
    }

    pub fn json(&self) -> Value {
        let skipped = self
            .skipped
            .iter()
            .map(|(reason, count)| (reason.code(), *count));
        let dropped = self.dropped.iter().map(|(name, (count, _))| (name, count));
        let mut summary = json!({
            "complete": self.is_complete(),
            "copied": self.copied,
            "value_bytes": self.value_bytes,
            "skipped": BTreeMap::from_iter(skipped),
            "dropped": BTreeMap::from_iter(dropped),
            "examples": Vec::from_iter(self.examples.iter().map(Skipped::json)),
            "warnings": self.warnings,
            "seconds": self.elapsed.as_secs_f64(),
        });
        if let Some(error) = &self.error {
            summary["error"] = error.as_str().into();
        }
        summary
    }

    pub fn text(&self) -> String {
        let keys = |count| match count {
            1 => "1 key".to_owned(),
            _ => format!("{} keys", HumanCount(count)),
        };
        let (bytes, seconds) = (HumanBytes(self.value_bytes), self.elapsed.as_secs_f64());
        let verb = if self.error.is_some() {
            "Stopped after"
        } else {
            "Copied"
        };
        let mut lines = vec![format!(
            "{verb} {} ({bytes}) in {seconds:.1} s.",
            keys(self.copied)
        )];
        for (reason, count) in &self.skipped {
            lines.push(format!("Skipped {}: {}.", keys(*count), reason.text()));
        }
        for (name, (count, first)) in &self.dropped {
            lines.push(format!(
                "Dropped the attribute \"{name}\" of {}, such as {first}: the destination cannot store it.",
                keys(*count)
            ));
        }
        if !self.examples.is_empty() {
            lines.push("Left behind:".into());
            lines.extend(self.examples.iter().map(Skipped::text));
        }
        if let more @ 1.. = self.left_behind() - self.examples.len() as u64 {
            lines.push(format!(
                "  and {} more; --report FILE lists all",
                HumanCount(more)
            ));
        }
        lines.join("\n")
    }
}
