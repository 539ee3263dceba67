//! A whole connection, as the node serves it, over a wire in memory.
//!
//! * The same bytes, whole or in any pieces, give the same requests with the same bodies,
//!   the same answers in order, and are refused or not. Only whoever is denied before its
//!   body has come is cut off earlier.
//! * Nothing is read, and nobody answered, behind a refusal or a close.
//! * Nobody is served whose credentials were not verified first.
//! * What the connection keeps in memory is bounded by the limits, not by the client.
//!
//! The credentials `no` are denied, those that begin with `v` have to be verified, and any
//! others are good.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use hypercache::commands::Fanout;
use hypercache::hash::CoreCount;
use hypercache::http::{self, Head, Method};
use hypercache::server::connection::{Limits, Service};
use hypercache::server::http::{self as server, AccessDecision, Form, Http, HttpService};
use hypercache::server::pipeline::NoFormat;
use hypercache::server::{ApiError, Pipeline};

use super::cuts::Cuts;
use super::wire::{Wire, run_connection, small_limits};

const LIMITS: Limits = small_limits(2000);

/// What a connection of these limits may hold of what it has received.
const INPUT_BYTES_MAX: usize = 32 << 10;

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    let whole = connection(bytes, std::iter::repeat(usize::MAX));
    if bytes.len() <= 600 {
        let dribbled = connection(bytes, std::iter::repeat(1));
        agrees(&dribbled, &whole);
    }
    for (salt, longest) in [(0, 8), (1, 200)] {
        agrees(&connection(bytes, Cuts::of(bytes, salt, longest)), &whole);
    }
}

fn agrees(pieces: &Outcome, whole: &Outcome) {
    if let Some(Event::Denied) = pieces.events.last()
        && pieces.closed
    {
        assert!(whole.events.starts_with(&pieces.events));
        assert!(whole.sent.starts_with(&pieces.sent));
    } else {
        assert_eq!(pieces, whole);
    }
}

/// What came of a connection.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    events: Vec<Event>,
    /// What was sent, but for `100 Continue`: who has sent the body already is not told.
    sent: String,
    /// Whether the node has closed it.
    closed: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Served(Request),
    Denied,
    Refused,
}

#[derive(Debug, PartialEq, Eq)]
struct Request {
    method: &'static str,
    path: Vec<u8>,
    query: Option<Vec<u8>>,
    body: Vec<u8>,
}

fn connection(bytes: &[u8], pieces: impl Iterator<Item = usize>) -> Outcome {
    let service = Rc::new(Recorder::default());
    let wire = Wire::new(bytes, pieces, INPUT_BYTES_MAX);
    let (sent, is_shut) = (Rc::clone(&wire.sent), Rc::clone(&wire.is_shut));
    let protocol = Http::new(&Rc::new(LIMITS));
    run_connection(Rc::clone(&service), protocol, LIMITS, wire);
    let recorder = Rc::into_inner(service).expect("the connection is gone");
    let sent = String::from_utf8(sent.take()).expect("answers are text");
    let permission = std::str::from_utf8(http::CONTINUE).expect("it is text");
    Outcome {
        events: recorder.events.into_inner(),
        sent: sent.replace(permission, ""),
        closed: is_shut.get(),
    }
}

/// Notes what it is asked, and answers with the number of the request.
#[derive(Default)]
struct Recorder {
    events: RefCell<Vec<Event>>,
    closed: Cell<bool>,
    verified: RefCell<Vec<Vec<u8>>>,
}

impl Recorder {
    fn note(&self, event: Event, closes: bool) {
        assert!(!self.closed.replace(closes), "it was closed");
        self.events.borrow_mut().push(event);
    }

    fn answer(&self, pipeline: &mut Pipeline<NoFormat>) {
        let number = self.events.borrow().len();
        let answer = format!("answer {number}\n");
        pipeline
            .responses
            .bytes
            .extend_from_slice(answer.as_bytes());
    }

    fn has_verified(&self, authorization: Option<&[u8]>) -> bool {
        let shown = authorization.unwrap_or_default();
        !shown.starts_with(b"v") || self.verified.borrow().iter().any(|known| known == shown)
    }
}

impl Service for Recorder {
    type State = ();
    type Format = NoFormat;
    type Job = ();

    fn pipeline(&self) -> Pipeline<NoFormat> {
        Pipeline::new(Fanout::new(CoreCount::ONE))
    }

    async fn authenticate(&self, _state: &(), credentials: Vec<u8>) {
        assert!(!self.has_verified(Some(&credentials)), "verified twice");
        self.verified.borrow_mut().push(credentials);
    }

    async fn run(&self, _state: &(), _job: (), pipeline: &mut Pipeline<NoFormat>) {
        self.answer(pipeline);
    }
}

impl HttpService for Recorder {
    type Route<'r> = ();

    fn route(&self, _method: Method, _path: &[u8]) {}

    fn admit(&self, _state: &(), head: &Head<'_>, _route: ()) -> AccessDecision {
        if head.authorization == Some(b"no") {
            AccessDecision::Denied(ApiError::unauthorized())
        } else if self.has_verified(head.authorization) {
            AccessDecision::Granted
        } else {
            AccessDecision::Unverified
        }
    }

    fn handle(
        &self,
        _state: &(),
        request: server::Request<'_, ()>,
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Option<()> {
        let (head, body) = (request.head, request.body);
        assert!(body.len() as u64 <= LIMITS.request.body_bytes_max);
        assert!(head.authorization != Some(b"no") && self.has_verified(head.authorization));
        let request = Request {
            method: head.method.name(),
            path: head.path.to_vec(),
            query: head.query.map(<[u8]>::to_vec),
            body: body.into_owned(),
        };
        self.note(Event::Served(request), pipeline.closes);
        if head.method == Method::Post {
            return Some(());
        }
        self.answer(pipeline);
        None
    }

    fn deny(
        &self,
        _request: &server::Request<'_, ()>,
        _error: &ApiError,
        pipeline: &mut Pipeline<NoFormat>,
    ) {
        self.note(Event::Denied, pipeline.closes);
        self.answer(pipeline);
    }

    fn refuse(&self, error: &ApiError, _form: Form, pipeline: &mut Pipeline<NoFormat>) {
        let denied = error.status == http::Status::Unauthorized;
        assert!((400..600).contains(&(error.status as u16)));
        let event = if denied {
            Event::Denied
        } else {
            Event::Refused
        };
        self.note(event, true);
        self.answer(pipeline);
    }
}
