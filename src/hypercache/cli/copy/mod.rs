//! `hypercache copy`: import, backup, restore and migration.
//!
//! ```text
//!  the main thread                      a few workers
//!  lists a server ── keys ───┐          ┌─ fetch the items of keys ─┐
//!  reads Redis ───── items ──┼─ queue ──┤                           ├─► a server, Redis, or a file
//!  reads memcached ─ items ──┤          └───────────────────────────┘
//!  reads a file ──── items ──┘
//! ```
//!
//! The queue is short and batches are bounded, so memory does not grow with the number of keys. Only memcached's listing is held whole.
//!
//! | file | |
//! |---|---|
//! | [`place`], [`overlap`] | what the arguments name, and that no file has two roles |
//! | [`feed`] | cuts what is read into batches, at the allowed rate |
//! | [`fetch`], [`store`] | read the items of a node, and write items to an HTTP server |
//! | [`go_peers`], [`go_replicas`] | the Go server as a source |
//! | [`redis`], [`memcached`], [`mod@file`] | Redis at either end; memcached as a source; backup files |
//! | [`socket`], [`tls`] | connections to Redis and memcached |
//! | [`sample`] | notices that a server has lost keys |
//! | [`report`] | progress, skipped keys and the summary |

mod feed;
mod fetch;
mod file;
mod go_peers;
mod go_replicas;
mod memcached;
mod overlap;
mod place;
mod redis;
mod report;
mod sample;
mod socket;
mod store;
mod tls;

use std::os::unix::ffi::OsStrExt;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread;

use crossbeam_channel::{Receiver, bounded};
use serde_json::json;

use super::access::Access;
use super::arguments::Copy;
use super::failure::{Answer, Failure};
use super::listing::{self, Filter};
use super::local::{self, Listener};
use super::server::{Api, Server};
use super::{go_server, output, retry};
use crate::clock::UnixMs;
use crate::keyspace::record::Record;
use crate::namespace::Namespace;
use crate::runtime::wall_time;
use crate::store::Attributes;
use feed::{Batch, Feed};
use fetch::Exporter;
use go_peers::PeerReader;
use place::Place;
use report::{Reason, Report};
use sample::Sample;

/// Enough to hide the round trips, and few enough to leave a live cluster room for its clients.
const WORKERS: usize = 4;

/// Nothing tells by which kind of call an application uses a key.
const RESPELLED: &str = "the Go server spells some keys differently in single calls and in batches; \
    this copy suits single calls such as Get, and one with --literal-keys suits batches";

/// Its times are those of this machine's clock.
type Item = Record<'static>;

enum Source {
    Node(Server),
    /// The peer ports of all members.
    GoServer(Vec<Server>),
    Redis(Box<redis::Source>),
    Memcached(memcached::Source),
    File(file::Reader),
}

/// Gets the items of listed keys.
#[derive(Clone)]
enum Fetcher<'a> {
    Node(Exporter<'a>),
    GoServer(PeerReader<'a>),
}

/// Where the items go.
struct Sink {
    destination: Destination,
    /// The one for all items. Otherwise each stays in its own.
    namespace: Option<Namespace>,
}

enum Destination {
    Server(store::Destination),
    Redis(Box<redis::Destination>),
    File(Mutex<file::Writer>),
}

pub fn run(options: &Copy, json: bool) -> Result<Answer, Failure> {
    let to = Place::of(&options.destination).map(overlap::destination);
    // Standard output may carry the backup.
    let carries_backup = matches!(to, Ok(Place::Standard));
    let print = |text: &str| match carries_backup {
        true => output::to_standard_error(text),
        false => drop(output::line(text)),
    };
    let refuse = |failure: &Failure| {
        if json {
            print(&json!({"complete": false, "error": failure.to_string()}).to_string());
        }
    };
    let (source, sink, report) = to.and_then(|to| open(options, to)).inspect_err(refuse)?;
    let copied = copy(options, source, sink, &report);
    let summary = report.finish(copied.as_ref().err());
    print(&if json {
        summary.json().to_string()
    } else {
        summary.text()
    });
    copied?;
    Ok(Answer::of(summary.is_complete()))
}

/// Checks both ends before anything is written.
fn open(options: &Copy, to: Place) -> Result<(Source, Sink, Report), Failure> {
    let from = Place::of(&options.source)?;
    overlap::check(&from, &to, options)?;
    let warning = to.may_mean_a_host(&from);
    let access = Access::of(&options.connection)?;
    let source = open_source(from, options, access.clone())?;
    let namespace = namespace_for_all(options, &source, &to)?;
    retry::catch_signals()
        .map_err(|error| Failure::Failed(format!("cannot handle signals: {error}")))?;
    let destination = match to {
        Place::Server(url) => {
            let server = local::server(url.as_deref(), Listener::Clients, &access)?;
            Destination::Server(store::Destination::open(server, options)?)
        }
        Place::File(path) => {
            Destination::File(file::Writer::create(&path, options.overwrite)?.into())
        }
        Place::Standard => Destination::File(file::Writer::to_standard_output()?.into()),
        Place::Redis(url) => {
            Destination::Redis(redis::Destination::open(&url, &access, options)?.into())
        }
        Place::Memcached(_) => {
            return Err(Failure::Usage(
                "memcached can only be the source of a copy".into(),
            ));
        }
    };
    let report = Report::start(options.report.as_deref(), options.quiet)?;
    if let Some(warning) = warning {
        report.warn(&warning);
    }
    let sink = Sink {
        destination,
        namespace,
    };
    Ok((source, sink, report))
}

/// Keys of several namespaces could replace each other in one, so only a single one can move.
fn namespace_for_all(
    options: &Copy,
    source: &Source,
    to: &Place,
) -> Result<Option<Namespace>, Failure> {
    let is_single = match source {
        Source::Redis(redis) => redis.is_one_database(),
        Source::Memcached(_) | Source::GoServer(_) => true,
        Source::Node(_) | Source::File(_) => options.namespaces.len() == 1,
    };
    let in_url = match to {
        Place::Redis(url) => redis::database_in(url).map(Namespace::of_database),
        _ => None,
    };
    match (options.destination_namespace, in_url) {
        (Some(_), _) if !is_single => Err(Failure::Usage(
            "--destination-namespace needs a single source: name one with --namespace".into(),
        )),
        (Some(named), Some(in_url)) if named != in_url => Err(Failure::Usage(
            "--destination-namespace differs from the database in the destination's URL".into(),
        )),
        (named, _) => Ok(named.or(in_url).filter(|_| is_single)),
    }
}

fn open_source(place: Place, options: &Copy, access: Access) -> Result<Source, Failure> {
    let own = &options.source_connection;
    Ok(match place {
        Place::Server(url) => {
            let access = access.for_source(own)?;
            let server = local::server(url.as_deref(), Listener::Clients, &access)?;
            match server.api()? {
                Api::Node => Source::Node(server),
                Api::GoManagement => Source::GoServer(go_server::peers(&server)?),
                Api::GoClients => return Err(go_server::unsafe_to_read(&server)),
            }
        }
        Place::Redis(url) => {
            Source::Redis(redis::Source::open(&url, access, own, &options.namespaces)?.into())
        }
        Place::Memcached(url) => Source::Memcached(memcached::Source::open(
            &url,
            access,
            own,
            &options.namespaces,
        )?),
        Place::File(path) => Source::File(file::Reader::open(&path)?),
        Place::Standard => Source::File(file::Reader::of_standard_input()?),
    })
}

fn copy(options: &Copy, source: Source, sink: Sink, report: &Report) -> Result<(), Failure> {
    let consistency = &options.source_connection.source_consistency;
    let consistency = consistency.to_ascii_uppercase();
    let mut filter = Filter::new(options.namespaces.clone(), options.pattern.as_bytes());
    filter.needs_quorum = consistency != "ONE";
    filter.decodes = !options.literal_keys && matches!(source, Source::GoServer(_));
    let first_failure = OnceLock::new();
    let run = |fetcher: Option<Fetcher<'_>>,
               read: &mut dyn FnMut(&mut Feed<'_>) -> Result<(), Failure>| {
        let (queue, batches) = bounded(WORKERS);
        thread::scope(|scope| {
            for _ in 0..WORKERS {
                let (batches, fetcher) = (batches.clone(), fetcher.clone());
                let (sink, first_failure) = (&sink, &first_failure);
                scope.spawn(move || {
                    if let Err(failure) = work(&batches, fetcher, sink, report, first_failure) {
                        let _ = first_failure.set(failure);
                    }
                });
            }
            drop(batches);
            let mut feed = Feed::new(queue, options.rate, report);
            if let Err(failure) = read(&mut feed).and_then(|()| feed.flush()) {
                let _ = first_failure.set(failure);
            }
        });
    };
    match source {
        Source::Node(server) => {
            let exporter = Exporter::new(&server, &consistency, report);
            run(Some(Fetcher::Node(exporter)), &mut |feed| {
                listing::partitions::list(&server, &filter, feed)
            });
        }
        Source::GoServer(peers) => {
            let reader = PeerReader {
                peers: &peers,
                decodes: filter.decodes,
                sample: &Sample::default(),
                report,
            };
            run(Some(Fetcher::GoServer(reader)), &mut |feed| {
                listing::shards::list(&peers, &filter, feed)
            });
            // The listing of an emptied source just ends early.
            if first_failure.get().is_none()
                && let Err(failure) = reader.check_not_emptied()
            {
                let _ = first_failure.set(failure);
            }
        }
        Source::Redis(mut redis) => {
            redis.keeps_numbers = sink.namespace.is_none();
            run(None, &mut |feed| redis.read(&filter, feed));
        }
        Source::Memcached(mut memcached) => run(None, &mut |feed| memcached.read(&filter, feed)),
        Source::File(mut file) => run(None, &mut |feed| file.read(&filter, feed)),
    }
    match (first_failure.into_inner(), sink.destination) {
        (Some(Failure::Emptied(why)), Destination::File(file)) => {
            let file = file.into_inner().unwrap_or_else(PoisonError::into_inner);
            let name = file.finish_incomplete()?;
            Err(Failure::Emptied(format!(
                "{why}; what was read is in {name}"
            )))
        }
        (Some(failure), _) => Err(failure),
        (None, Destination::Server(server)) => server.check_sample(report),
        (None, Destination::Redis(redis)) => redis.check_sample(report),
        (None, Destination::File(file)) => file
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
            .finish(),
    }
}

/// Moves batches until there are no more, or another thread has failed.
fn work(
    batches: &Receiver<Batch>,
    mut fetcher: Option<Fetcher<'_>>,
    sink: &Sink,
    report: &Report,
    first_failure: &OnceLock<Failure>,
) -> Result<(), Failure> {
    let write = |items| write(items, sink, report);
    for batch in batches.iter().take_while(|_| first_failure.get().is_none()) {
        retry::check_interrupt()?;
        match (batch, &mut fetcher) {
            (Batch::Items(items), _) => write(items)?,
            (Batch::Keys(keys), Some(Fetcher::Node(it))) => it.fetch(&keys, &write)?,
            (Batch::Keys(keys), Some(Fetcher::GoServer(it))) => it.fetch(&keys, &write)?,
            (Batch::Keys(_), None) => unreachable!("only a server is listed"),
        }
    }
    Ok(())
}

fn write(items: Vec<Item>, sink: &Sink, report: &Report) -> Result<(), Failure> {
    let mut items = unexpired(items, wall_time(), report)?;
    if let Some(namespace) = sink.namespace {
        // A tag is stored as a hash of its text and its namespace. Redis drops tags anyway.
        let keeps_tags = !matches!(sink.destination, Destination::Redis(_));
        let has_tags = |it: &Item| Attributes::of(&it.attributes).tags().next().is_some();
        for item in items.extract_if(.., |it| {
            keeps_tags && it.namespace != namespace && has_tags(it)
        }) {
            let why = "its tags would not invalidate it in another namespace";
            report.skip(&item.namespace, &item.key, Reason::Refused, why)?;
        }
        items.iter_mut().for_each(|it| it.namespace = namespace);
    }
    match &sink.destination {
        Destination::Server(server) => server.store(items, report),
        Destination::Redis(redis) => redis.store(items, report),
        Destination::File(file) => {
            file.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .write(&items)?;
            report.copied(&items);
            Ok(())
        }
    }
}

fn unexpired(mut items: Vec<Item>, now: UnixMs, report: &Report) -> Result<Vec<Item>, Failure> {
    for item in items.extract_if(.., |item| item.expires_at.is_some_and(|at| at <= now)) {
        report.skip(&item.namespace, &item.key, Reason::Expired, "")?;
    }
    Ok(items)
}
