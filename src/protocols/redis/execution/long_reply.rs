//! Writes a long run of a rope's elements piece by piece. They come from a snapshot, so the reply shows one
//! version, however long its client takes.

use std::cell::Cell;

use crate::collections::{Collection, Element, Kind, Rope};
use crate::redis::reply::Resp;
use crate::server::pipeline::Pieces;

/// Making a piece takes about a tenth of a millisecond.
const PIECE_BYTES: usize = 120 << 10;

/// By how much a snapshot may be larger than its reply.
const EXCESS_BYTES_MAX: usize = 1 << 20;

/// Appends one element to a reply.
pub type PushElement = fn(&mut Vec<u8>, Element<'_>, Kind, Resp);

/// Takes the long run with which a query's reply ends.
#[derive(Default)]
pub struct ReplyEnd<'a> {
    /// That run, if the key's core has run the query before. The query then only says how to write it.
    pub selected: Option<&'a Rope>,
    pub long: Cell<Option<Box<LongReply>>>,
}

#[derive(Debug)]
pub struct LongReply {
    pub elements: Rope,
    /// How many of them are not written yet.
    pub left: usize,
    pub from_back: bool,
    pub push: PushElement,
    pub resp: Resp,
}

impl ReplyEnd<'_> {
    /// The snapshot of a run whose reply has about `bytes`, if that is to be written in pieces.
    #[inline]
    pub fn snapshot(&self, run: Collection<'_>, bytes: usize) -> Option<Rope> {
        match (self.selected, run) {
            // A snapshot has values that the reply may lack, and must find room as the reply would.
            (None, Collection::Rope(span))
                if bytes > 2 * PIECE_BYTES
                    && run.bytes() <= bytes + bytes.min(EXCESS_BYTES_MAX) =>
            {
                Some(span.snapshot())
            }
            (selected, _) => selected.cloned(),
        }
    }
}

impl Iterator for LongReply {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let rest =
            (self.left > 0).then(|| self.elements.whole().take(self.left, !self.from_back))?;
        let mut piece = Vec::with_capacity(PIECE_BYTES.next_power_of_two());
        for element in rest.iter_from(self.from_back) {
            (self.push)(&mut piece, element, rest.kind(), self.resp);
            self.left -= 1;
            if piece.len() >= PIECE_BYTES {
                break;
            }
        }
        Some(piece)
    }
}

impl Pieces for LongReply {
    fn held(&self) -> usize {
        self.elements.size() + PIECE_BYTES
    }
}
