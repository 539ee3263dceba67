//! Finds the databases of a Redis server that have keys.

use std::collections::BTreeMap;

use redis::Value;

use super::connection::Dialer;
use super::session::Session;
use super::{command, says};
use crate::cli::copy::report::Report;
use crate::cli::failure::Failure;

/// How many databases are tried on a server that refuses INFO. Redis has 16 by default.
const TRIED_MAX: u32 = 1024;

/// The number of keys in each database, as INFO tells it.
pub fn sizes(session: &Session) -> BTreeMap<u32, u64> {
    let size = |name: &String| {
        let database = name.strip_prefix("db")?.parse().ok()?;
        let counts = session.greeting.info(name)?;
        let keys = counts.split(',').next()?.strip_prefix("keys=")?;
        Some((database, keys.parse().ok()?))
    };
    let names = session.greeting.info.iter().flat_map(|info| info.keys());
    names.filter_map(size).collect()
}

/// Database 0, and all others that may have keys.
pub fn find(session: &mut Session, dialer: &Dialer, report: &Report) -> Result<Vec<u32>, Failure> {
    let greeting = &session.greeting;
    let mut databases = vec![0];
    if greeting.info.is_some() {
        databases.extend(sizes(session).into_keys().filter(|&number| number > 0));
        return Ok(databases);
    }
    let major = greeting.hello("version").and_then(|version| {
        let major = version.split('.').next()?;
        major.parse::<u32>().ok()
    });
    // Only since Valkey 9 can a cluster have more than one.
    let is_recent_valkey = greeting.hello("server") == Some("valkey") && major >= Some(9);
    if greeting.is_cluster() == Some(true) && !is_recent_valkey {
        return Ok(databases);
    }
    let mut database = 1;
    while database < TRIED_MAX {
        if let Err(refusal) = session.select(dialer, database)? {
            let ends = ["out of range", "invalid DB index", "in cluster mode"];
            if ends.iter().any(|end| says(&refusal, end)) {
                return Ok(databases);
            }
            break;
        }
        if session.ask(dialer, command("DBSIZE"))? != Value::Int(0) {
            databases.push(database);
        }
        database += 1;
    }
    report.doubt(&format!(
        "the source refuses INFO, and databases from {database} on could not be searched for keys; \
         allow +info and +select, or name the databases with --namespace or as in redis://host/0"
    ));
    Ok(databases)
}
