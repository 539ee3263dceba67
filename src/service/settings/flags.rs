//! The command line of a node: a flag for each setting.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, Command, value_parser};

use super::SettingsError;
use super::given::{Given, variables};
use super::names::nearest;
use super::retired::RETIRED;
use super::table::{TABLE, flag_of, help, short_help};
use super::{Invocation, Setting};
use crate::auth::mistakes::may_be_secret;

const CHECK_CONFIG: &str = "check-config";

/// The flags that shells complete.
pub fn flags() -> impl Iterator<Item = Arg> {
    let of_setting = |setting: &Setting| flag(setting.variable).help(setting.help);
    let check = switch(CHECK_CONFIG).long(CHECK_CONFIG);
    TABLE.iter().map(of_setting).chain([check])
}

fn flag(variable: &'static str) -> Arg {
    Arg::new(variable)
        .long(flag_of(variable).split_off("--".len()))
        .value_parser(value_parser!(OsString))
        .action(ArgAction::Append)
        // A generated token may begin with a dash.
        .allow_hyphen_values(true)
}

fn switch(id: &'static str) -> Arg {
    Arg::new(id).action(ArgAction::Count)
}

/// Gives the flags to `given`. Returns early for `--help` or `--version`.
pub(super) fn read(
    args: &[OsString],
    given: &mut Given,
) -> Result<Option<Invocation>, SettingsError> {
    // clap takes what follows for words, and would name them with their values.
    if args.iter().any(|it| it == "--") {
        return Err(SettingsError(
            "--: a node takes only flags, so leave this out; --help lists them".to_owned(),
        ));
    }
    let command = Command::new("hypercache")
        .no_binary_name(true)
        .disable_help_flag(true)
        .args(flags())
        .args(RETIRED.iter().map(|it| flag(it.variable)))
        .arg(switch("summary").short('h'))
        .arg(switch("help").long("help"))
        .arg(switch("version").long("version").short('V'));
    let matches = command.try_get_matches_from(args).map_err(refusal)?;
    let has = |switch| matches.get_count(switch) > 0;
    if has("help") {
        return Ok(Some(Invocation::Help(help())));
    }
    if has("summary") {
        return Ok(Some(Invocation::Help(short_help())));
    }
    if has("version") {
        return Ok(Some(Invocation::Version));
    }
    given.checks_only = has(CHECK_CONFIG);

    for variable in variables() {
        let flag = flag_of(variable);
        let values = matches.get_raw(variable).unwrap_or_default();
        if values.len() > 1 {
            let warning = format!("{flag} is repeated: only its last value counts");
            given.warnings.push(warning);
        }
        for value in values {
            // A flag whose value was forgotten has taken the next one. Such a value can be given behind `=`.
            if value.as_encoded_bytes().starts_with(b"--") && args.iter().any(|it| it == value) {
                return Err(missing_value(&flag));
            }
            given.take(variable, flag.clone(), value)?;
        }
    }
    Ok(None)
}

/// Names the flag, but no value or word: clap's own message could repeat a secret.
fn refusal(error: clap::Error) -> SettingsError {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let flag = (argument.as_deref())
        .and_then(|it| it.split(' ').next())
        .filter(|it| it.starts_with("--") && !may_be_secret(it));
    match (error.kind(), flag) {
        (ErrorKind::InvalidValue, Some(flag)) => missing_value(flag),
        (ErrorKind::UnknownArgument, Some(flag)) => {
            let name = flag.trim_start_matches('-').replace('-', "_");
            let advice = nearest(&name.to_ascii_uppercase())
                .map_or_else(String::new, |it| format!("did you mean {}? ", it.flag()));
            SettingsError(format!(
                "{flag}: there is no such flag; {advice}--help lists them all"
            ))
        }
        (_, Some(flag)) => SettingsError(format!("{flag}: expected no value")),
        (_, None) => SettingsError(
            "unexpected argument: hypercache runs a node with flags such as --api-addr, which begin with two \
             dashes; a value with spaces needs quotes, and a command must come first; --help lists both"
                .to_owned(),
        ),
    }
}

fn missing_value(flag: &str) -> SettingsError {
    let setting = TABLE.iter().find(|it| it.flag() == flag);
    let expected = setting.map_or_else(String::new, |it| format!("; expected {}", it.expected));
    SettingsError(format!("{flag}: the value is missing{expected}"))
}
