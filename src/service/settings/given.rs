//! The values given by flags and environment variables.

use std::collections::HashMap;
use std::ffi::OsString;
use std::time::Duration;

use super::Invocation;
use super::names::{is_of_clients, is_port, is_service_link, nearest};
use super::table::{Setting, TABLE, help, short_help};
use super::value::{Format, comma_list, duration};
use super::{SettingsError, cause};
use crate::auth::mistakes::{is_file_contents, may_be_secret, unquoted};

/// The value of a setting, with what it takes to check it together with others.
pub(super) struct Part<T> {
    pub(super) setting: &'static Setting,
    pub(super) is_given: bool,
    pub(super) value: T,
}

impl<T> Part<T> {
    /// Fails if this setting is given without the other.
    pub(super) fn needs<U>(&self, other: &Part<U>) -> Result<(), SettingsError> {
        if !self.is_given || other.is_given {
            return Ok(());
        }
        let (set, missing) = (self.setting.variable, other.setting.variable);
        Err(SettingsError(format!(
            "{missing} is empty: expected a value, because {set} is set"
        )))
    }

    /// Fails if both settings are given.
    pub(super) fn excludes<U>(&self, other: &Part<U>) -> Result<(), SettingsError> {
        if !self.is_given || !other.is_given {
            return Ok(());
        }
        Err(SettingsError(format!(
            "{} and {} are both set: expected one of them",
            self.setting.variable, other.setting.variable
        )))
    }
}

#[derive(Default)]
pub(super) struct Given {
    /// By variable: the flag or variable that the user wrote, and the value.
    values: HashMap<&'static str, (String, String)>,
    /// Set by `--check-config`.
    pub(super) checks_only: bool,
    /// Logged when the node starts.
    pub(super) warnings: Vec<String>,
}

impl Given {
    pub(super) fn read_environment(
        &mut self,
        env: &[(OsString, OsString)],
    ) -> Result<(), SettingsError> {
        for (name, value) in env {
            let Some(name) = name.to_str().filter(|name| name.starts_with("HYPERCACHE_")) else {
                continue;
            };
            match TABLE.iter().find(|setting| setting.variable == name) {
                Some(setting) => self.take(setting, name.to_owned(), value.clone())?,
                None if is_service_link(name, &value.to_string_lossy()) => {}
                None if is_of_clients(name) => {}
                None => {
                    let advice = match nearest(name) {
                        _ if name == "HYPERCACHE_URL" => {
                            "commands read HYPERCACHE_API_URL".to_owned()
                        }
                        Some(setting) => format!("did you mean {}?", setting.variable),
                        None => "--help lists them all".to_owned(),
                    };
                    let unknown = format!("{name}: there is no such setting; {advice}");
                    // It may be meant for the clients, so it neither opens a port nor stops the start.
                    match is_port(name) {
                        true => self.warnings.push(format!("ignoring {unknown}")),
                        false => return Err(SettingsError(unknown)),
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the command line. Returns early at `--help` or `--version`.
    pub(super) fn read_arguments(
        &mut self,
        args: impl IntoIterator<Item = OsString>,
    ) -> Result<Option<Invocation>, SettingsError> {
        let mut after_secret = false;
        let mut flags: Vec<String> = Vec::new();
        let mut args = args.into_iter();
        while let Some(arg) = args.next() {
            let text = arg.to_string_lossy().into_owned();
            match text.as_str() {
                "-h" => return Ok(Some(Invocation::Help(short_help()))),
                "--help" => return Ok(Some(Invocation::Help(help()))),
                "--version" | "-V" => return Ok(Some(Invocation::Version)),
                "--check-config" => {
                    self.checks_only = true;
                    continue;
                }
                _ => {}
            }
            // Without quotes, the shell splits a key into several arguments.
            let inline_is_pem = is_file_contents(&text);
            let (flag, inline) = match text.split_once('=') {
                Some((flag, value)) => (flag.to_owned(), Some(OsString::from(value))),
                None => (text, None),
            };
            let Some(setting) = TABLE.iter().find(|setting| setting.flag() == flag) else {
                return Err(unknown_argument(&flag, flags.last(), after_secret));
            };
            after_secret |= setting.secret || inline_is_pem;
            // A flag whose value was forgotten must not swallow the next one, which may hold
            // a secret. A value that begins so can be given behind `=`.
            let is_value = |next: &OsString| !next.as_encoded_bytes().starts_with(b"--");
            let Some(value) = inline.or_else(|| args.next().filter(is_value)) else {
                return Err(SettingsError(format!(
                    "{flag}: the value is missing; expected {}",
                    setting.expected
                )));
            };
            if flags.contains(&flag) {
                let warning = format!("{flag} is repeated: only its last value counts");
                self.warnings.push(warning);
            }
            flags.push(flag.clone());
            self.take(setting, flag, value)?;
        }
        Ok(None)
    }

    fn take(
        &mut self,
        setting: &'static Setting,
        given_as: String,
        value: OsString,
    ) -> Result<(), SettingsError> {
        let value = value.into_string().map_err(|value| {
            refusal(
                setting,
                &given_as,
                &value.to_string_lossy(),
                Some("not UTF-8"),
            )
        })?;
        let value = match unquoted(value.trim()) {
            Some(inside) if !setting.keeps_quotes => inside,
            Some(_) if !setting.secret => {
                let warning = format!("{given_as}: the quotes are part of the value: remove them");
                self.warnings.push(warning);
                &value
            }
            _ => &value,
        };
        match value.trim() {
            "" => self.values.remove(setting.variable),
            value => {
                let value = value.to_owned();
                self.values.insert(setting.variable, (given_as, value))
            }
        };
        Ok(())
    }

    pub(super) fn has(&self, variable: &str) -> bool {
        self.values.contains_key(variable)
    }

    /// A default that the table cannot know.
    pub(super) fn set_default(&mut self, variable: &'static str, value: &str) {
        let default = || (variable.to_owned(), value.to_owned());
        self.values.entry(variable).or_insert_with(default);
    }

    /// The given value, else the default.
    pub(super) fn get<T>(
        &mut self,
        variable: &'static str,
        format: &Format<T>,
    ) -> Result<Part<T>, SettingsError> {
        let setting = named(variable);
        if format.never_off {
            self.keep_on(setting);
        }
        if let Some((_, value)) = self.values.get_mut(variable).filter(|_| format.is_list) {
            *value = comma_list(value);
        }
        let (given_as, value) = match self.values.get(variable) {
            Some((given_as, value)) => (given_as.as_str(), value.as_str()),
            None => (variable, setting.default),
        };
        let refused = || {
            let accepts = |text: &str| (format.parse)(text).is_some();
            let cause = match format.is_list {
                true => Some(cause::of_list(value, accepts)),
                false => cause::of(value, accepts),
            };
            refusal(
                setting,
                given_as,
                value,
                cause.as_deref().filter(|_| !setting.secret),
            )
        };
        Ok(Part {
            setting,
            is_given: self.values.contains_key(variable),
            value: (format.parse)(value).ok_or_else(refused)?,
        })
    }

    /// The error for a value that parses but must not be used.
    pub(super) fn refusal<T>(&self, part: &Part<T>) -> SettingsError {
        let variable = part.setting.variable;
        let (given_as, value) = &self.values[variable];
        refusal(part.setting, given_as, value, None)
    }

    /// Uses the default, with a warning, if a setting that cannot be switched off is 0.
    fn keep_on(&mut self, setting: &'static Setting) {
        let is_zero = |value: &str| duration(value, Duration::ZERO..=Duration::ZERO).is_some();
        let given = self.values.get(setting.variable);
        let Some((given_as, value)) = given.filter(|(_, value)| is_zero(value)) else {
            return;
        };
        self.warnings.push(format!(
            "{given_as}={value}: this cannot be switched off; the default of {} is used",
            setting.default
        ));
        self.values.remove(setting.variable);
    }

    /// The value of each setting that is not secret.
    pub(super) fn effective(&self) -> Vec<(&'static str, String)> {
        let open = TABLE.iter().filter(|setting| !setting.secret);
        let value = |setting: &Setting| {
            let given = self.values.get(setting.variable).map(|(_, value)| &**value);
            given.unwrap_or(setting.default).to_owned()
        };
        open.map(|setting| (setting.variable, value(setting)))
            .collect()
    }
}

fn refusal(setting: &Setting, given_as: &str, value: &str, cause: Option<&str>) -> SettingsError {
    let (shown, cause) = match value {
        _ if setting.secret => ("…", cause),
        _ if is_file_contents(value) => ("…", Some("this is the contents of a file")),
        _ if may_be_secret(value) => ("…", Some("the value is hidden, as it may hold a secret")),
        _ => (value, cause),
    };
    let cause = cause.map_or_else(String::new, |cause| format!("{cause}; "));
    let expected = setting.expected;
    SettingsError(format!("{given_as}={shown}: {cause}expected {expected}"))
}

/// The error for an argument that is not a flag. Behind a secret it is not shown: it may be the rest
/// of the secret.
fn unknown_argument(
    argument: &str,
    last_flag: Option<&String>,
    after_secret: bool,
) -> SettingsError {
    let is_hidden = may_be_secret(argument);
    // Go's flags have one dash.
    let has_one_dash =
        argument.starts_with('-') && !argument.starts_with("--") && argument.len() > 2;
    SettingsError(if has_one_dash && !is_hidden && !after_secret {
        format!("{argument}: flags begin with two dashes; --help lists them all")
    } else if argument.starts_with("--") && argument.len() > 2 && !is_hidden {
        let name = argument.trim_start_matches('-').replace('-', "_");
        let advice = nearest(&name.to_ascii_uppercase())
            .map_or_else(String::new, |it| format!("did you mean {}? ", it.flag()));
        format!("{argument}: there is no such flag; {advice}--help lists them all")
    } else {
        let shown = if after_secret || is_hidden {
            "…"
        } else {
            argument
        };
        let last_flag = last_flag.filter(|_| !argument.starts_with('-'));
        let advice = last_flag.map_or_else(String::new, |flag| {
            format!("if this belongs to {flag}, put the whole value in quotes; ")
        });
        format!(
            "{shown}: a node takes only flags such as --api-addr, and a command must come first; \
             {advice}--help lists both"
        )
    })
}

/// Finds a setting that the table is known to have.
fn named(variable: &str) -> &'static Setting {
    TABLE
        .iter()
        .find(|setting| setting.variable == variable)
        .unwrap_or_else(|| unreachable!("{variable} is in the table it comes from"))
}
