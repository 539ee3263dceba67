//! The values given by flags and environment variables.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use super::SettingsError;
use super::names::{is_of_clients, is_port, is_service_link, nearest};
use super::retired::RETIRED;
use super::table::{Setting, TABLE};
use super::value::{Format, comma_list, duration};
use crate::auth::mistakes::{has_placeholder, is_file_contents, may_be_secret, unquoted};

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
            match variables().find(|variable| *variable == name) {
                Some(variable) => self.take(variable, name.to_owned(), value)?,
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

    /// Takes the value of one of the [`variables`].
    pub(super) fn take(
        &mut self,
        variable: &'static str,
        given_as: String,
        value: &OsStr,
    ) -> Result<(), SettingsError> {
        let text = value.to_string_lossy();
        if let Some(retired) = RETIRED.iter().find(|it| it.variable == variable) {
            self.warnings.extend(retired.warning(&given_as, &text));
            return Ok(());
        }
        let setting = named(variable);
        let not_text = || refusal(setting, &given_as, &text, Some("not UTF-8"));
        let value = value.to_str().ok_or_else(not_text)?;
        let value = match unquoted(value.trim()) {
            Some(inside) if !setting.keeps_quotes => inside,
            Some(_) if !setting.secret => {
                let warning = format!("{given_as}: the quotes are part of the value: remove them");
                self.warnings.push(warning);
                value
            }
            _ => value,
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
        // An ID, a zone or a host would take it as it stands, and then be the same on all nodes.
        if !setting.secret && has_placeholder(value) {
            let cause = "nothing has replaced this placeholder";
            return Err(refusal(setting, given_as, value, Some(cause)));
        }
        let refused = || {
            let mut entries = value.split(',').filter(|_| format.is_list);
            let wrong = entries.find(|entry| (format.parse)(entry).is_none());
            let cause = wrong.map(|entry| format!("{entry} is not valid"));
            refusal(setting, given_as, value, cause.as_deref())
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

/// The variables of the settings, and the retired ones.
pub(super) fn variables() -> impl Iterator<Item = &'static str> {
    let retired = RETIRED.iter().map(|it| it.variable);
    TABLE.iter().map(|it| it.variable).chain(retired)
}

/// Finds a setting that the table is known to have.
fn named(variable: &str) -> &'static Setting {
    TABLE
        .iter()
        .find(|setting| setting.variable == variable)
        .unwrap_or_else(|| unreachable!("{variable} is in the table it comes from"))
}
