//! Reads one item for the management listener.

use std::rc::Rc;

use super::Core;
use crate::clock::{Origin, UnixMs, Version};
use crate::collections::patch::HEAD_BYTES;
use crate::collections::{Collection, Kind, score, type_name};
use crate::commands::up_to;
use crate::commands::{Action, Command, Outcome};
use crate::node::access::Session;
use crate::node::security::ListenerKind;
use crate::server::ApiError;
use crate::store::{Attributes, ValueIn};

/// How much of a value is shown.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// How many elements of a collection are shown, and how much of each name and value.
const ELEMENTS_MAX: usize = 100;
const ELEMENT_BYTES_MAX: usize = 256;

/// The beginning of a value.
#[derive(Debug)]
pub enum Content {
    Bytes(Vec<u8>),
    /// The first elements of a collection, and how many it has.
    Elements(Vec<Element>, usize),
}

#[derive(Debug)]
pub struct Element {
    pub name: Vec<u8>,
    /// The value of a field, or a score as text.
    pub value: Option<Vec<u8>>,
    /// Whether the name or the value is longer than this.
    pub is_cut: bool,
}

#[derive(Debug)]
pub struct Inspected {
    /// As Redis names it.
    pub type_name: &'static str,
    pub content: Content,
    pub value_bytes: usize,
    pub attributes: Vec<u8>,
    pub version: Version,
    pub origin: Origin,
    pub expires_at: Option<UnixMs>,
    pub read_at: UnixMs,
}

/// `None` for a miss.
pub type Inspection = Result<Option<Inspected>, ApiError>;

impl Core {
    /// Reads a key, given in stored form, from its owners.
    pub(super) async fn inspect(self: &Rc<Self>, key: &[u8]) -> Inspection {
        let session = Session::in_the_clear(ListenerKind::Management);
        let state = self.env.connections.open(session);
        let mut fanout = self.env.fanout();
        let consistency = self.env.node.settings.read_consistency;
        let request = up_to(0);
        let asked = fanout.ask(Command::new(
            key,
            Action::Query(ValueIn::Bytes(&request)),
            consistency,
        ));
        self.other_cores.run_job(&state, &mut fanout).await;
        match fanout.outcome(asked) {
            Some((_, Outcome::Missing)) => Ok(None),
            Some((_, Outcome::Found(found) | Outcome::Computed(found))) => {
                let bytes = found.value.bytes();
                // Of a rope there is its stub, and then its first elements.
                let head = found.attributes().patch(bytes);
                let value = if head.is_some() {
                    &bytes[HEAD_BYTES..]
                } else {
                    bytes
                };
                Ok(Some(Inspected {
                    type_name: type_name(found.attributes(), value),
                    content: content(found.attributes(), value, head.map(|it| it.len)),
                    value_bytes: head.map_or(value.len(), |it| it.size),
                    attributes: found.attributes().bytes().to_vec(),
                    version: found.version,
                    origin: found.origin,
                    expires_at: found.expires_at,
                    read_at: self.env.now(),
                }))
            }
            Some((_, failed)) => Err(ApiError::of(&failed, false)),
            None => Err(ApiError::internal("the owning core did not answer")),
        }
    }
}

fn content(attributes: Attributes<'_>, value: &[u8], len: Option<usize>) -> Content {
    let start = |bytes: &[u8], most: usize| bytes[..bytes.len().min(most)].to_vec();
    let kind = attributes.collection().and_then(Kind::of_number);
    let Some(collection) = kind.and_then(|kind| Collection::parse(kind, value)) else {
        return Content::Bytes(start(value, VALUE_BYTES_MAX));
    };
    let elements = collection.iter().take(ELEMENTS_MAX).map(|element| Element {
        name: start(element.name, ELEMENT_BYTES_MAX),
        value: match collection.kind() {
            Kind::Hash => Some(start(element.value, ELEMENT_BYTES_MAX)),
            Kind::SortedSet => Some(score::text(element.score(), &mut [0; 32]).to_vec()),
            Kind::List | Kind::Set => None,
        },
        is_cut: element.name.len().max(element.value.len()) > ELEMENT_BYTES_MAX,
    });
    Content::Elements(elements.collect(), len.unwrap_or(collection.len()))
}
