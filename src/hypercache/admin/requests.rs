//! Management requests that need the cores: eviction and expiry on demand, hot keys, and the keys and
//! digests of partitions.
//!
//! Each core gets an [`AdminRequest`] by its mailbox; the connection waits on the control thread.
//! At most [`ADMIN_REQUESTS_MAX`] are outstanding at once, beyond that the response is 503.

use std::rc::Rc;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::hash::{PARTITION_COUNT, PartitionId, Placement};
use crate::http::Query;
use crate::keyspace::keys;
use crate::namespace::{self, Namespace};
use crate::node::LocalNode;
use crate::node::core::Samples;
use crate::node::core::admin::{ADMIN_REQUESTS_MAX, AdminRequest, PartitionDigest};
use crate::node::core::inspect::Inspection;
use crate::node::messages::CoreMessage;
use crate::runtime::{self, oneshot};
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::store::{HOT_KEYS_SAMPLE, HotKey, Position};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// How many of them callers with the scope read may have: they must not keep others from controls.
const READERS_MAX: usize = ADMIN_REQUESTS_MAX / 2;

/// A page of keys ends once it has so many.
const KEYS_PER_PAGE: usize = 1000;

/// Partitions on one page of digests.
const DIGESTS_PER_PAGE: usize = 512;

/// How many of the hottest keys of all cores are listed together.
const HOTTEST_OF_ALL: usize = 20;

/// Sends requests to all cores.
pub struct Cores {
    node: Arc<LocalNode>,
    /// Each outstanding request holds a clone, so the references count them.
    outstanding: Rc<()>,
}

fn busy() -> ApiError {
    ApiError::unavailable("the cores have as many such requests as they may; try again")
}

impl Cores {
    pub fn new(node: Arc<LocalNode>) -> Self {
        Self {
            node,
            outstanding: Rc::default(),
        }
    }

    /// Sends every core a request, unless `most` are outstanding. The answers are in the order of the
    /// cores.
    fn ask<T: Send, R: Fn(oneshot::Sender<T>) -> AdminRequest>(
        &self,
        most: usize,
        request: R,
    ) -> Result<impl Future<Output = Result<Vec<T>, ApiError>> + use<T, R>, ApiError> {
        let permit = Rc::clone(&self.outstanding);
        if Rc::strong_count(&permit) > most + 1 {
            return Err(busy());
        }
        let mut answers = Vec::with_capacity(self.node.mailboxes.len());
        for mailbox in &self.node.mailboxes {
            let (reply, answer) = oneshot::channel();
            let message = CoreMessage::Admin(request(reply));
            mailbox.try_send(message).map_err(|_| busy())?;
            answers.push(answer);
        }
        Ok(async move {
            let _permit = permit;
            let mut all = Vec::with_capacity(answers.len());
            for answer in answers {
                let gone = |_| ApiError::internal("a core did not answer");
                all.push(answer.await.map_err(gone)?);
            }
            Ok(all)
        })
    }

    /// Has every core do something, and does not wait for it.
    pub fn start(&self, request: fn(oneshot::Sender<()>) -> AdminRequest) -> Result<(), ApiError> {
        let done = self.ask(ADMIN_REQUESTS_MAX, request)?;
        runtime::spawn(async move {
            let _ = done.await;
        });
        Ok(())
    }

    /// `/debug/hotkeys`. Counts are of sampled uses, one in `sample`, and are halved every 30 seconds.
    pub async fn hot_keys(&self) -> Result<Value, ApiError> {
        let answers = self.ask(ADMIN_REQUESTS_MAX, AdminRequest::HotKeys)?.await?;
        let (mut all, mut cores) = (Vec::new(), Vec::new());
        for (core, (looked_at, hottest)) in answers.into_iter().enumerate() {
            let keys = Vec::from_iter(hottest.iter().map(|hot| hot_key(core, looked_at, hot)));
            cores.push(json!({"core": core, "looked_at": looked_at, "keys": keys}));
            all.extend(keys);
        }
        all.sort_by_key(|line: &Value| std::cmp::Reverse(line["count"].as_u64()));
        all.truncate(HOTTEST_OF_ALL);
        Ok(json!({"sample": HOT_KEYS_SAMPLE, "keys": all, "cores": cores}))
    }

    /// What each core has sampled. Dashboards poll this, so it leaves room for controls.
    pub async fn samples(&self) -> Result<Vec<Samples>, ApiError> {
        self.ask(READERS_MAX, AdminRequest::Samples)?.await
    }

    /// Reads an item through the first core, which asks the key's core and its other owners.
    pub async fn inspect(&self, key: Box<[u8]>) -> Inspection {
        let permit = Rc::clone(&self.outstanding);
        let mailbox = self.node.mailboxes.first();
        let mailbox = mailbox.filter(|_| Rc::strong_count(&permit) <= READERS_MAX + 1);
        let (reply, answer) = oneshot::channel();
        let message = CoreMessage::Admin(AdminRequest::Inspect(key, reply));
        (mailbox.ok_or_else(busy)?.try_send(message)).map_err(|_| busy())?;
        let gone = |_| ApiError::internal("a core did not answer");
        answer.await.map_err(gone)?
    }

    /// A page of `/internal/keys`.
    pub async fn keys(&self, from: Position) -> Result<Value, ApiError> {
        // Each core has its share of the partitions, and so of a page.
        let wanted = KEYS_PER_PAGE.div_ceil(self.node.mailboxes.len().max(1));
        let request = |reply| AdminRequest::Keys(from, wanted, reply);
        let cores = self.ask(READERS_MAX, request)?.await?;
        // The page goes as far as all cores have looked.
        let next = cores.iter().filter_map(|found| found.next).min();
        let mut spans = Vec::from_iter(cores.iter().flat_map(|found| &found.spans));
        spans.retain(|(span, _)| next.is_none_or(|next| span.start() < next));
        spans.sort_by_key(|(span, _)| span.start());
        let keys = spans.iter().flat_map(|(_, keys)| keys);
        Ok(json!({
            "keys": Vec::from_iter(keys.map(|key| as_text(key))),
            "next_cursor": next.and_then(Position::cursor),
            "placement": Placement::chosen().name(),
        }))
    }

    /// A page of `/internal/merkle`.
    pub async fn digests(&self, from: PartitionId) -> Result<Value, ApiError> {
        let request = |reply| AdminRequest::Digests(from, DIGESTS_PER_PAGE, reply);
        let cores = self.ask(READERS_MAX, request)?.await?;
        let mut partitions: Vec<PartitionDigest> = cores.into_iter().flatten().collect();
        partitions.sort_by_key(|digest| digest.partition);
        let next = Some(from.index() + DIGESTS_PER_PAGE).filter(|&next| next < PARTITION_COUNT);
        let lines = partitions.iter().map(|line| {
            // JavaScript's numbers are too small for it.
            let digest = format!("{:016x}", line.digest);
            json!({"partition": line.partition.index(), "digest": digest, "items": line.items})
        });
        Ok(json!({"partitions": Vec::from_iter(lines), "next_cursor": next}))
    }
}

/// The position that a page of keys begins with.
pub fn position(query: Option<&[u8]>) -> Result<Position, ApiError> {
    let number = Query::first(query, b"cursor").and_then(|value| as_text(&value).parse().ok());
    match number.map(Position::of_cursor) {
        Some(position) if position < Position::END => Ok(position),
        _ => cursor(query).map(|partition| Position::of_partition(partition.index())),
    }
}

/// The partition that a page begins with.
pub fn cursor(query: Option<&[u8]>) -> Result<PartitionId, ApiError> {
    let Some(value) = Query::first(query, b"cursor") else {
        return Ok(PartitionId::FIRST);
    };
    let text = as_text(&value);
    let partition = text.parse().ok().and_then(PartitionId::new);
    partition.ok_or_else(|| {
        ApiError::bad_request(format!(
            "cursor {text:?} is no partition: a whole number below {PARTITION_COUNT}"
        ))
    })
}

/// The namespace to clear; `None` for everything.
pub fn cleared_namespace(query: Option<&[u8]>) -> Result<Option<Namespace>, ApiError> {
    let name = Query::first(query, b"namespace");
    name.map(|name| keys::namespace(&name)).transpose()
}

fn hot_key(core: usize, looked_at: u64, hot: &HotKey) -> Value {
    let (name, key) = namespace::split(&hot.key);
    let mut line = json!({
        "key": as_text(key),
        "key_base64": STANDARD.encode(key),
        "core": core,
        "count": hot.count,
        // By how much the count may be too high.
        "error": hot.error,
        // Of the uses of all keys on its core.
        "share": hot.count as f64 / looked_at.max(1) as f64,
    });
    if !name.is_empty() {
        line["namespace"] = as_text(name).into();
    }
    line
}
