//! HTTP/1.1 on a [`connection`](super::connection): parses requests, authorizes them and passes
//! them to an [`HttpService`].
//!
//! ```text
//!  parse the head ─► route ─► admit ─► wait for the body ─► handle
//! ```
//!
//! A request is authorized from its headers, so an unauthorized client cannot make the node buffer
//! a body.
//!
//! A client that waits for `100 Continue` always gets it, even if its request is then refused at once. RFC 9110
//! section 10.1.1 allows a final status in its place, but the client of Java 11 and 17 waits for ever after one
//! (JDK-8286171). The connection discards the body of a refused request.

use std::borrow::Cow;
use std::rc::Rc;

use super::connection::{Limits, Next, Protocol, Service};
use super::input::{Input, Rest};
use super::{ApiError, Pipeline};
use crate::budget::ConnectionBudget;
use crate::http::{self, BodyFraming, ChunkedDecoder, Head, HeaderCache, Method};
use crate::store::PREFETCHED_MAX;

pub enum AccessDecision {
    Granted,
    /// Everybody may, and the body does not matter: it is not waited for.
    Open,
    Denied(ApiError),
    /// This request may not, nor any other on the connection.
    DeniedAndClose(ApiError),
    /// Its credentials have to be verified first ([`Service::authenticate`]).
    Unverified,
}

/// What a request says about the form of its response.
#[derive(Clone, Copy, Debug)]
pub struct Form {
    /// Whether the connection stays open.
    pub connection: http::Connection,
    /// Whether the body is left out, as for `HEAD`.
    pub head_only: bool,
}

pub struct Request<'r, R> {
    pub head: &'r Head<'r>,
    /// The bytes of the head, for fields that few requests have ([`http::fields`]).
    pub raw_head: &'r [u8],
    /// See [`HttpService::route`].
    pub route: R,
    pub body: Cow<'r, [u8]>,
    pub form: Form,
}

impl<'r, R> Request<'r, R> {
    /// All `Accept` fields as one list; empty if there is none.
    pub fn accept(&self) -> Cow<'r, [u8]> {
        match self.head.rare.repeats_accept() {
            false => self.head.accept.unwrap_or_default().into(),
            true => http::list(self.raw_head, "Accept").unwrap_or_default(),
        }
    }
}

/// What a listener does with HTTP requests.
pub trait HttpService: Service {
    /// Where a request leads. Looked up once, for admission and for handling.
    type Route<'r>: Copy;

    fn route<'r>(&self, method: Method, path: &'r [u8]) -> Self::Route<'r>;

    fn admit(&self, state: &Self::State, head: &Head<'_>, route: Self::Route<'_>)
    -> AccessDecision;

    /// Whether the body of such a request may have many small items, which take several times its size.
    fn may_have_items(&self, _method: Method) -> bool {
        false
    }

    /// Whether the connection closes after the response to this request, which `is_pipelined` if it overlaps another.
    fn closes_after_response(&self, _is_pipelined: bool) -> bool {
        false
    }

    /// Responds to a request, or returns the job that it takes.
    fn handle(
        &self,
        state: &Self::State,
        request: Request<'_, Self::Route<'_>>,
        pipeline: &mut Pipeline<Self::Format>,
    ) -> Option<Self::Job>;

    /// Responds to the first request in `received` if it is whole, and repeats a head that this connection has been
    /// admitted with. Returns its length.
    #[inline]
    fn handle_repeated(
        &self,
        _state: &Self::State,
        _received: &[u8],
        _pipeline: &mut Pipeline<Self::Format>,
    ) -> Option<usize> {
        None
    }

    /// Responds to a well-formed request that is not run.
    fn deny(
        &self,
        request: &Request<'_, Self::Route<'_>>,
        error: &ApiError,
        pipeline: &mut Pipeline<Self::Format>,
    ) {
        self.refuse(error, request.form, pipeline);
    }

    /// Responds with an error that ends the connection.
    fn refuse(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<Self::Format>);

    /// For speed only. Sees what has arrived behind the request that is about to be handled.
    fn prefetch_pipelined(&self, _received: &[u8], _pipeline: &mut Pipeline<Self::Format>) {}
}

pub struct Http {
    limits: Rc<Limits>,
    /// The fields of earlier requests, which most likely come again.
    headers: HeaderCache,
    /// A chunked body that is being received.
    chunked: Option<Chunked>,
    /// Whether the client was told to send the next body (`100 Continue`).
    continued: bool,
}

struct Chunked {
    decoder: ChunkedDecoder,
    body: Vec<u8>,
    head_len: usize,
    finished: bool,
}

impl<S: HttpService> Protocol<S> for Http {
    #[inline]
    fn respond(
        &mut self,
        service: &S,
        state: &S::State,
        input: &mut Input,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Next<S::Job> {
        let mut handled = 0;
        loop {
            if !input.may_be_whole() {
                return Next::Read;
            }
            if handled == self.limits.pipeline_depth || pipeline.is_full() {
                return Next::Write;
            }
            if self.chunked.is_some()
                && let Some(next) = self.receive_chunks(input, budget)
            {
                return next;
            }
            if self.chunked.is_none()
                && let Some(length) = service.handle_repeated(state, input.unread(), pipeline)
            {
                handled += 1;
                input.consume(length);
                continue;
            }
            let parsed = self
                .headers
                .parse_head(input.unread(), &self.limits.request);
            let head = match parsed {
                Ok(Some(head)) => head,
                Ok(None) => {
                    input.wait_for(input.unread().len() + 1);
                    return Next::Read;
                }
                Err(_) if !self.continued && http::awaits_continue(input.unread()) => {
                    return self.ask_for_body();
                }
                Err(error) => return Next::Refuse(error.into()),
            };
            if head.expects_continue
                && input.unread().len() == head.len
                && self.chunked.is_none()
                && !self.continued
            {
                return self.ask_for_body();
            }
            if !self.limits.hosts.admit(&input.unread()[..head.len]) {
                return Next::Refuse(ApiError::foreign_host());
            }
            let route = service.route(head.method, head.path);
            let decision = match service.admit(state, &head, route) {
                AccessDecision::DeniedAndClose(error) => return Next::Refuse(error),
                AccessDecision::Unverified => {
                    let shown = head.authorization.unwrap_or_default();
                    return Next::Authenticate(shown.to_vec());
                }
                decision => decision,
            };
            let body = self.whole_body(&head, input.unread());
            let (body, consumed, keep_alive) = match (body, &decision) {
                (Some((body, consumed)), _) => (body, consumed, head.keep_alive),
                // The body of a refused request is not waited for.
                (None, AccessDecision::Denied(error)) => return Next::Refuse(error.clone()),
                (None, AccessDecision::Open) => (Cow::default(), head.len, false),
                (None, _) => {
                    let (len, body) = (head.len, head.body);
                    input.has_items = service.may_have_items(head.method);
                    match self.begin_body(len, body, input) {
                        Some(next) => return next,
                        None => continue,
                    }
                }
            };
            let is_pipelined = consumed < input.unread().len() || pipeline.follows_others();
            let keep_alive = keep_alive && !service.closes_after_response(is_pipelined);
            pipeline.closes |= !keep_alive;
            let idle_seconds = self.limits.idle_seconds;
            let request = Request {
                head: &head,
                raw_head: &input.unread()[..head.len],
                route,
                body,
                form: Form {
                    connection: http::Connection::after(&head, keep_alive, idle_seconds),
                    head_only: head.method == Method::Head,
                },
            };
            if handled % PREFETCHED_MAX == 0 {
                service.prefetch_pipelined(&input.unread()[consumed..], pipeline);
            }
            let job = match decision {
                AccessDecision::Denied(error) => {
                    service.deny(&request, &error, pipeline);
                    drop(request);
                    None
                }
                _ => service.handle(state, request, pipeline),
            };
            handled += 1;
            input.consume(consumed);
            self.continued = false;
            if let Some(job) = job {
                return Next::Run(job);
            }
            if pipeline.closes {
                return Next::Read;
            }
        }
    }

    fn refuse(
        &self,
        service: &S,
        error: &ApiError,
        unread: &[u8],
        pipeline: &mut Pipeline<S::Format>,
    ) {
        pipeline.closes = true;
        let form = Form {
            connection: http::Connection::Close,
            head_only: http::is_head_request(unread),
        };
        service.refuse(error, form, pipeline);
    }

    fn has_asked_for_body(&self) -> bool {
        self.continued
    }

    fn held(&self) -> usize {
        let chunked = self.chunked.as_ref();
        chunked.map_or(0, |chunked| {
            chunked.body.capacity() + chunked.decoder.held()
        })
    }
}

impl Http {
    pub fn new(limits: &Rc<Limits>) -> Self {
        Self {
            limits: Rc::clone(limits),
            headers: HeaderCache::default(),
            chunked: None,
            continued: false,
        }
    }

    #[cold]
    fn ask_for_body<J>(&mut self) -> Next<J> {
        self.continued = true;
        Next::Send(http::CONTINUE)
    }

    /// The body of the request at the start of `unread`, and the length of both; `None` while it is
    /// incomplete.
    #[inline]
    fn whole_body<'b>(
        &mut self,
        head: &Head<'_>,
        unread: &'b [u8],
    ) -> Option<(Cow<'b, [u8]>, usize)> {
        match head.body {
            BodyFraming::None => Some((Cow::default(), head.len)),
            BodyFraming::Length(length) => {
                // The parser has checked the length against the body limit.
                let whole = head.len + length as usize;
                Some((Cow::Borrowed(unread.get(head.len..whole)?), whole))
            }
            BodyFraming::Chunked => {
                let chunked = self.chunked.take_if(|chunked| chunked.finished)?;
                Some((Cow::Owned(chunked.body), head.len))
            }
        }
    }

    /// Begins to receive the rest of a body; `None` if a part of it is there to be decoded.
    fn begin_body<J>(
        &mut self,
        head_len: usize,
        framing: BodyFraming,
        input: &mut Input,
    ) -> Option<Next<J>> {
        let received = input.unread().len();
        if let BodyFraming::Length(length) = framing {
            input.wait_for(head_len + length as usize);
        } else {
            self.chunked = Some(Chunked {
                decoder: ChunkedDecoder::default(),
                body: Vec::new(),
                head_len,
                finished: false,
            });
            input.rest = Rest::Parts;
            if received > head_len {
                return None;
            }
            input.wait_for(head_len + 1);
        }
        Some(Next::Read)
    }

    /// Decodes what has arrived of a chunked body; `None` if there is none, or it is complete.
    fn receive_chunks<J>(
        &mut self,
        input: &mut Input,
        budget: &ConnectionBudget,
    ) -> Option<Next<J>> {
        let chunked = self.chunked.as_mut().filter(|chunked| !chunked.finished)?;
        let received = &input.unread()[chunked.head_len..];
        let body_max = self.limits.request.body_bytes_max;
        let body = &mut chunked.body;
        // Some of what has come is not body.
        let whole = body.len() + received.len();
        if whole > body.capacity() {
            // By doubling, but not beyond the largest body there can be.
            let wanted = whole.max(2 * body.len()).min(body_max as usize);
            if let Err(over) = budget.admit(wanted.saturating_sub(body.capacity())) {
                return Some(Next::Refuse(over.into()));
            }
            body.reserve_exact(wanted.saturating_sub(body.len()));
        }
        let decoded = match chunked.decoder.decode(received, body, body_max) {
            Ok(decoded) => decoded,
            Err(error) => return Some(Next::Refuse(error.into())),
        };
        input.remove(chunked.head_len, decoded.consumed);
        chunked.finished = decoded.finished;
        if decoded.finished {
            input.rest = Rest::Short;
            input.wait_for(0);
            return None;
        }
        input.wait_for(input.unread().len() + 1);
        Some(Next::Read)
    }
}
