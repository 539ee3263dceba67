//! Finds out why a value was refused, by trying what the user may have meant.

use crate::auth::mistakes::is_placeholder;

/// The likely mistake in a value. `accepts` tells whether the setting takes a text.
pub(super) fn of(value: &str, accepts: impl Fn(&str) -> bool) -> Option<String> {
    let with = |suffix: &str| accepts(&format!("{value}{suffix}"));
    let is_number = value.parse::<f64>().is_ok();
    let after_scheme = value.split_once("://").map(|(_, rest)| rest);
    let before_comment = value.split_once(" #").map(|(before, _)| before.trim_end());

    let cause = if is_placeholder(value) {
        "this is a placeholder that nothing has replaced"
    } else if before_comment.is_some_and(&accepts) {
        "the comment became part of the value: put it on a line of its own"
    } else if value == "0" && accepts(":0") {
        "port 0 is ambiguous: use :0 for any free port, or an empty value for the default"
    } else if is_number && (with("s") || with("ms")) {
        return Some(format!("the unit is missing, as in {value}s or {value}ms"));
    } else if is_number && (with("MiB") || with("GiB")) {
        return Some(format!(
            "a number without a unit counts bytes: add one, as in {value}MiB or {value}GiB"
        ));
    } else if value.contains(',') && [".", ""].iter().any(|it| accepts(&value.replace(',', it))) {
        "a comma is ambiguous in a number: use a point for fractions, and nothing between thousands"
    } else if after_scheme.is_some_and(|rest| accepts(rest.trim_end_matches('/'))) {
        "this is a URL: leave out the scheme"
    } else if value.matches(':').count() > 1 && accepts(&format!("[{value}]:1")) {
        "an IPv6 address needs brackets, as in [::1]:8080"
    } else if !is_number && !value.contains(':') && with(":1") {
        "the port is missing"
    } else if accepts(&format!("host:{}", value.trim_start_matches(':'))) {
        "the host is missing"
    } else {
        return None;
    };
    Some(cause.to_owned())
}

/// The likely mistake in a comma list: its first entry that is refused alone, and why.
pub(super) fn of_list(list: &str, accepts: impl Fn(&str) -> bool) -> String {
    let Some(entry) = list.split(',').find(|entry| !accepts(entry)) else {
        return "a name is repeated, or there are too many".to_owned();
    };
    let cause = if accepts(&entry.replace([' ', '\t', ';'], ",")) {
        Some("entries need commas or line breaks between them".to_owned())
    } else if accepts(&entry.replacen([':', ' '], "=", 1).replace(' ', "")) {
        Some("write = between the name and its value".to_owned())
    } else if let Some((name, value)) = entry.split_once('=') {
        of(value, |value| accepts(&format!("{name}={value}")))
    } else {
        of(entry, &accepts)
    };
    match cause {
        Some(cause) => format!("in {entry}, {cause}"),
        None => format!("{entry} is not valid"),
    }
}
