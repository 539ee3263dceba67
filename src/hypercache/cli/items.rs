//! `hypercache get`, `set`, `del` and `keys`.

use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use serde_json::Value;

use super::access::Access;
use super::arguments::{Delete, Get, Keys, Keyspace, Set};
use super::failure::{Answer, Failure};
use super::go_server;
use super::listing::{self, Filter, Key, Observer};
use super::local::{self, Listener};
use super::output;
use super::server::{Api, Response, Server, encoded, key_path, namespaced_key_path};
use crate::api::TAG_BYTES_MAX;
use crate::namespace::Namespace;
use crate::store::CONTENT_TYPE_BYTES_MAX;

fn connect(keyspace: &Keyspace) -> Result<Server, Failure> {
    let access = Access::of(&keyspace.connection)?;
    local::server(keyspace.url.as_deref(), Listener::Clients, &access)
}

/// The error for a response that is no success. The server found the arguments wrong if it is 400.
fn refusal(server: &Server, response: &Response) -> Failure {
    match response.status {
        400 => Failure::Usage(response.message()),
        404 => server
            .client_api()
            .err()
            .unwrap_or_else(|| response.failure()),
        _ => response.failure(),
    }
}

pub fn get(options: &Get, json: bool) -> Result<Answer, Failure> {
    let server = connect(&options.keyspace)?;
    let (namespace, key) = (&options.keyspace.namespace, options.key.as_bytes());
    let accept: &[u8] = match json {
        true => b"application/json",
        false => b"application/octet-stream",
    };
    // With this path, the Go server reads no key.
    let path = namespaced_key_path(namespace, key);
    let response = server.send("GET", &path, &[("Accept", accept)], &[])?;
    match response.status {
        200 if json => {
            let mut envelope: Value = response.json()?;
            if let Some(fields) = envelope.as_object_mut() {
                fields.insert("found".into(), true.into());
            }
            output::json(&envelope)?;
        }
        200 if io::stdout().is_terminal() => show(&response.body)?,
        200 => output::bytes(&response.body)?,
        404 => {
            // A wrong port answers 404 too, which must not pass for a miss.
            if response.message() != "key not found" && server.client_api()? == Api::GoClients {
                return Err(go_server::unsafe_to_read(&server));
            }
            return declined(namespace, key, "found", "not found", json);
        }
        _ => return Err(refusal(&server, &response)),
    }
    Ok(Answer::Yes)
}

/// Prints a value on a terminal, which whoever stored it must not control.
fn show(value: &[u8]) -> Result<(), Failure> {
    let text = output::printable_lines(value);
    output::line(text.strip_suffix('\n').unwrap_or(&text))?;
    if text.as_bytes() != value {
        output::note("some bytes are shown as escapes; redirect the output to get them unchanged");
    }
    Ok(())
}

/// Reports that `field` is false for a key.
fn declined(
    namespace: &Namespace,
    key: &[u8],
    field: &str,
    why: &str,
    json: bool,
) -> Result<Answer, Failure> {
    if json {
        let mut result = output::key_json(namespace, key);
        result[field] = false.into();
        output::json(&result)?;
    } else {
        let place = match *namespace {
            Namespace::DEFAULT => String::new(),
            _ => format!(" in the namespace {}", namespace.name()),
        };
        output::note(&format!("{}: {why}{place}", output::printable(key)));
    }
    Ok(Answer::No)
}

pub fn set(options: &Set, json: bool) -> Result<Answer, Failure> {
    let server = connect(&options.keyspace)?;
    let (namespace, key) = (&options.keyspace.namespace, options.key.as_bytes());
    let value = match &options.value {
        Some(value) => value.as_bytes().to_vec(),
        None => standard_input()?,
    };
    let mut target = key_path(namespace, key);
    if let Some(ttl) = &options.ttl {
        target = format!("{target}?ttl={}", encoded(ttl.as_bytes()));
    }
    if options.tags.iter().any(String::is_empty) {
        output::note("warning: ignoring an empty --tag");
    }
    let tags = Vec::from_iter(options.tags.iter().flat_map(|tag| spellings(tag))).join(",");
    let headers = [
        ("X-Cache-Tags", (!tags.is_empty()).then_some(tags.as_str())),
        ("Content-Type", options.content_type.as_deref()),
        ("If-None-Match", options.if_absent.then_some("*")),
    ];
    let given = headers
        .iter()
        .filter_map(|&(name, value)| Some((name, value?.as_bytes())));
    let response = server.send("PUT", &target, &given.collect::<Vec<_>>(), &value)?;
    match response.status {
        200 if json => output::json(&response.json()?)?,
        200 => {}
        412 => return declined(namespace, key, "stored", "exists already", json),
        _ => return Err(refusal(&server, &response)),
    }
    if options.content_type.as_deref().is_some_and(is_dropped) {
        output::note(&format!(
            "stored without --content-type: nodes keep neither that of forms nor one above {CONTENT_TYPE_BYTES_MAX} bytes"
        ));
    }
    Ok(Answer::Yes)
}

/// Whether readers get the default type in place of this one.
fn is_dropped(content_type: &str) -> bool {
    let is_form = content_type
        .to_ascii_lowercase()
        .contains("x-www-form-urlencoded");
    is_form || content_type.trim().len() > CONTENT_TYPE_BYTES_MAX
}

/// A tag as entries of `X-Cache-Tags`. One with commas may be meant whole or as a list, so it counts
/// as both: a needless invalidation costs a miss, but a missed one serves a stale value.
fn spellings(tag: &str) -> Vec<String> {
    let parts = tag
        .split(',')
        .map(str::trim_ascii)
        .filter(|part| !part.is_empty());
    let whole = (tag.contains(',') && tag.len() <= TAG_BYTES_MAX).then_some(tag);
    let whole = whole.map(|tag| tag.replace('%', "%25").replace(',', "%2C"));
    let entries = whole.iter().map(String::as_str).chain(parts);
    entries.map(str::to_owned).collect()
}

fn standard_input() -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        output::note("reading the value from standard input; end it with Ctrl-D");
    }
    let mut value = Vec::new();
    match io::stdin().read_to_end(&mut value) {
        Ok(_) => Ok(value),
        Err(error) => Err(Failure::Failed(format!(
            "cannot read standard input: {error}"
        ))),
    }
}

pub fn delete(options: &Delete, json: bool) -> Result<Answer, Failure> {
    let server = connect(&options.keyspace)?;
    for key in &options.keys {
        let target = key_path(&options.keyspace.namespace, key.as_bytes());
        let response = server.send("DELETE", &target, &[], &[])?;
        match response.status {
            200 if json => match output::json(&response.json()?) {
                // The other keys are still to be deleted.
                Ok(()) | Err(Failure::OutputClosed) => {}
                Err(failure) => return Err(failure),
            },
            200 => {}
            _ => return Err(refusal(&server, &response)),
        }
        if let Some(doubt) = doubt_about(key.as_bytes()) {
            output::note(&format!("{}: {doubt}", output::printable(key.as_bytes())));
        }
    }
    Ok(Answer::Yes)
}

/// Why a key to delete may be a mistake, which nothing else shows: deleting a missing key succeeds.
fn doubt_about(key: &[u8]) -> Option<&'static str> {
    if key.contains(&b'\n') || key.contains(&b'\r') {
        Some("taken as one key with its line breaks; give each key as an argument")
    } else if key.contains(&b'*') {
        Some("taken as one key, not as a pattern; `hypercache keys` lists those that match")
    } else {
        None
    }
}

struct Printer {
    json: bool,
    is_complete: bool,
}

impl Observer for Printer {
    fn keys(&mut self, keys: Vec<Key>) -> Result<(), Failure> {
        let line = |key: &Key| match self.json {
            true => output::json_line(&output::key_json(&key.namespace, &key.bytes)),
            false => format!("{}\n", output::printable(&key.bytes)),
        };
        output::bytes(keys.iter().map(line).collect::<String>().as_bytes())
    }

    fn unreadable(&mut self, key: &Key, why: &str) -> Result<(), Failure> {
        self.is_complete = false;
        output::note(&format!("{}: {why}", output::printable(&key.bytes)));
        Ok(())
    }
}

pub fn keys(options: &Keys, json: bool) -> Result<Answer, Failure> {
    let server = connect(&options.keyspace)?;
    let filter = Filter::new(vec![options.keyspace.namespace], options.pattern.as_bytes());
    let mut printer = Printer {
        json,
        is_complete: true,
    };
    match server.client_api()? {
        Api::Node => listing::partitions::list(&server, &filter, &mut printer)?,
        _ => listing::prefixes::list(&server, &filter, &mut printer)?,
    }
    Ok(Answer::of(printer.is_complete))
}
