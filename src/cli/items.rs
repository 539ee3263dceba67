//! `hypercache get`, `set`, `del` and `keys`.

use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use serde_json::Value;

use super::access::Access;
use super::arguments::{Delete, Get, Keys, Keyspace, Set};
use super::failure::{Answer, Failure};
use super::listing::{self, Filter, Key, Observer};
use super::local::{self, Listener};
use super::output;
use super::server::{Response, Server, encoded, key_path};
use crate::namespace::Namespace;

fn connect(keyspace: &Keyspace) -> Result<Server, Failure> {
    let access = Access::of(&keyspace.connection)?;
    local::server(keyspace.url.as_deref(), Listener::Clients, &access)
}

/// The error for a response that is no success. The server found the arguments wrong if it is 400.
fn refusal(server: &Server, response: &Response) -> Failure {
    match response.status {
        400 => Failure::Usage(response.message()),
        404 => server
            .generation()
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
    let response = server.send("GET", &key_path(namespace, key), &[("Accept", accept)], &[])?;
    match response.status {
        200 if json => {
            let mut envelope: Value = response.json()?;
            if let Some(fields) = envelope.as_object_mut() {
                fields.insert("found".into(), true.into());
            }
            output::json(&envelope)?;
        }
        200 => {
            output::bytes(&response.body)?;
            if io::stdout().is_terminal() && !response.body.ends_with(b"\n") {
                output::line("")?;
            }
        }
        404 => {
            // A wrong port answers 404 too, which must not pass for a miss.
            if response.message() != "key not found" {
                server.generation()?;
            }
            return declined(namespace, key, "found", "not found", json);
        }
        _ => return Err(refusal(&server, &response)),
    }
    Ok(Answer::Yes)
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
        output::note(&format!("{}: {why}", output::printable(key)));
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
    let tags = options.tags.join(",");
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
    Ok(Answer::Yes)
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
    }
    Ok(Answer::Yes)
}

struct Printer {
    json: bool,
    is_complete: bool,
}

impl Observer for Printer {
    fn keys(&mut self, keys: Vec<Key>) -> Result<(), Failure> {
        let line = |key: &Key| match self.json {
            true => format!("{}\n", output::key_json(&key.namespace, &key.bytes)),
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
    listing::list(&server, server.generation()?, &[], &filter, &mut printer)?;
    Ok(Answer::of(printer.is_complete))
}
