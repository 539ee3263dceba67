//! The memory that the container leaves for a script on this thread. In a small pod that is full, it is
//! less than a script's own limit.

use std::cell::Cell;

use super::tokens;
use crate::clients::redis::reply::Error;
use crate::telemetry::refusals::Refusal;

/// A script can always read a value of the default size, and copy it.
const ROOM_BYTES_MIN: usize = 12 << 20;

/// What Luau's compiler takes for each byte of a text, and for each token.
const COMPILED_BYTES_PER_BYTE: usize = 8;
const COMPILED_BYTES_PER_TOKEN: usize = 150;

thread_local! {
    static ROOM: Cell<usize> = const { Cell::new(usize::MAX) };
}

pub fn set_room(bytes: usize) {
    ROOM.set(bytes.max(ROOM_BYTES_MIN));
}

/// The most that a run's heap may grow. As much again is for what it builds outside: a command, an
/// encoded value or its reply.
#[inline]
pub fn bytes_max() -> usize {
    ROOM.get() / 2
}

/// The compiler cannot be stopped, so its memory is estimated beforehand.
pub fn check_text(text: &[u8]) -> Result<(), Error> {
    let tokens = tokens::of(text).filter(|token| !tokens::is_blank(token));
    let needed = COMPILED_BYTES_PER_BYTE * text.len() + COMPILED_BYTES_PER_TOKEN * tokens.count();
    match needed <= ROOM.get() {
        true => Ok(()),
        false => Err(Error::new(format!(
            "compiling the script needs about {} MiB, and the node has {} MiB left for it; pass data as \
             arguments, or give the node more memory",
            needed >> 20,
            ROOM.get() >> 20
        ))
        .refused(Refusal::WorkLimit)),
    }
}
