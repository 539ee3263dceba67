//! The names under which the requests of all protocols are [counted](crate::telemetry::commands).

use std::sync::LazyLock;

use super::api::Route;
use super::api::router::{ENDPOINTS, Operation};
use super::memcached::request::{Other, Request, Verb};
use super::{ClientProtocol, redis};
use crate::telemetry::commands::{CommandIndex, CommandNames, OTHER};
use crate::telemetry::slow_log::SlowRequest;

/// Every command that is counted apart.
pub fn command_names() -> &'static CommandNames {
    static NAMES: LazyLock<Vec<(CommandIndex, &str)>> = LazyLock::new(|| {
        let operations = ENDPOINTS.iter().map(|endpoint| endpoint.operation);
        let http = operations.map(|it| (CommandIndex::http(it as usize), http_name(it)));
        let memcached = MEMCACHED_NAMES.into_iter().enumerate();
        let memcached = memcached.map(|(at, name)| (CommandIndex::memcached(at), name));
        let known = http.chain(redis::command_names()).chain(memcached);
        known
            .chain(ClientProtocol::ALL.map(|it| (other(it), OTHER)))
            .collect()
    });
    &NAMES
}

/// The command of a slow request, or else its kind of operation.
pub fn command_of(request: &SlowRequest) -> &'static str {
    let named = command_names()
        .iter()
        .find(|(index, _)| *index == request.command);
    named.map_or(request.operation.name(), |(_, name)| name)
}

/// The counters of requests that name no known command.
pub fn other(protocol: ClientProtocol) -> CommandIndex {
    match protocol {
        ClientProtocol::Http => CommandIndex::OTHER_HTTP,
        ClientProtocol::Redis => CommandIndex::OTHER_REDIS,
        ClientProtocol::Memcached => CommandIndex::OTHER_MEMCACHED,
    }
}

/// The counters of an HTTP request.
#[inline]
pub fn of_route(route: Route<'_>) -> CommandIndex {
    match route {
        Route::Found(endpoint, _) => CommandIndex::http(endpoint.operation as usize),
        Route::WrongMethod(_) | Route::Unknown => CommandIndex::OTHER_HTTP,
    }
}

fn http_name(operation: Operation) -> &'static str {
    match operation {
        Operation::GetKey => "get",
        Operation::PutKey => "put",
        Operation::HeadKey => "head",
        Operation::DeleteKey => "delete",
        Operation::TouchKey => "touch",
        Operation::AddToKey => "add",
        Operation::AppendToKey => "append",
        Operation::PrependToKey => "prepend",
        Operation::ListKeys => "list",
        Operation::BatchGet => "batch_get",
        Operation::BatchPut => "batch_put",
        Operation::BatchDelete => "batch_delete",
        Operation::Invalidate => "invalidate",
        Operation::Scan => "scan",
        Operation::Export => "export",
        Operation::Import => "import",
        Operation::Owners => "owners",
        Operation::Me => "me",
        Operation::MeCan => "me_can",
        Operation::Members => "members",
        Operation::Liveness => "healthz",
        Operation::OpenApi => "openapi",
    }
}

/// By what a request does, so that the text, meta and binary forms count together.
const MEMCACHED_NAMES: [&str; 20] = [
    "get",
    "me",
    "set",
    "cas",
    "add",
    "replace",
    "append",
    "prepend",
    "delete",
    "incr",
    "decr",
    "touch",
    "noop",
    "version",
    "verbosity",
    "flush_all",
    "stats",
    "quit",
    "sasl",
    "dump",
];

/// The counters of a memcached request.
#[inline]
pub fn of_memcached(request: &Request<'_>) -> CommandIndex {
    let position = match request {
        Request::Key(request) => match request.verb {
            Verb::Get => 0,
            Verb::Debug => 1,
            Verb::Set | Verb::Refuse => 2 + usize::from(request.cas.is_some()),
            Verb::Add => 4,
            Verb::Replace => 5,
            Verb::Append => 6,
            Verb::Prepend => 7,
            Verb::Delete | Verb::Clear | Verb::Invalidate => 8,
            Verb::Increment => 9,
            Verb::Decrement => 10,
            Verb::Touch => 11,
        },
        Request::Other { other, .. } => match other {
            Other::Noop => 12,
            Other::Version => 13,
            Other::Verbosity => 14,
            Other::FlushAll => 15,
            Other::Stats(_) => 16,
            Other::Quit => 17,
            Other::Mechanisms => 18,
            Other::Dump(_) => 19,
        },
        Request::LogIn { .. } => 18,
    };
    CommandIndex::memcached(position)
}

#[cfg(test)]
mod tests {
    use super::super::memcached::parse::Parser;
    use super::*;

    #[test]
    fn no_two_commands_share_their_counters() {
        let names = command_names();
        for (at, (index, name)) in names.iter().enumerate() {
            assert!(names[..at].iter().all(|(it, _)| it != index), "{name}");
        }
    }

    #[test]
    fn memcached_requests_are_counted_under_their_text_command() {
        let lines = "get k,me k,set k 0 0 1,cas k 0 0 1 1,add k 0 0 1,replace k 0 0 1,append k 0 0 1,\
                     prepend k 0 0 1,delete k,incr k 1,decr k 1,touch k 1,mn,version,verbosity 1,\
                     flush_all,stats,quit";
        for line in lines.split(',') {
            let received = format!("{line}\r\n");
            let parsed = Parser::new(100).parse(received.as_bytes()).unwrap();
            let index = of_memcached(&parsed.request);
            let (_, name) = command_names().iter().find(|(it, _)| *it == index).unwrap();
            let word = line.split(' ').next().unwrap();
            assert_eq!(*name, word.replace("mn", "noop"));
        }
    }
}
