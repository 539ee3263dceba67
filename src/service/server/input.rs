//! The receive buffer of a connection.
//!
//! It holds at most one request (head and body limits) plus one read of what follows. It doubles as
//! bytes come, within what its [`ConnectionBudget`] allows, and shrinks again when a request was
//! handled: thousands of connections that once sent much do not keep room for it.
//!
//! While the node has little in flight, a buffer grows by more than it is known to need, which saves reads
//! and copies. A large one is then only *borrowed*: it goes back to the allocator as soon as it is empty.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::backlog::{LARGE_REQUEST_BYTES_MIN, wait_for_backlog};
use super::memory_queue::{wait_to_pass, wait_to_receive};
use super::pushes::Pushes;
use crate::budget::{ConnectionBudget, OverBudget, Passing, SMALL_BYTES_MAX};
use crate::runtime::{self, PIPELINE_TOO_LONG, Transport, Wait, Watch};

/// What a connection starts with. Many never send more at once.
const INPUT_BYTES_FIRST: usize = 2 << 10;

/// What an idle connection keeps once it has needed more. No budget counts it.
pub(super) const INPUT_BYTES_IDLE: usize = 4 << 10;

/// What a connection keeps while the node has little in flight. If it sends large values again and
/// again, the buffer need not grow for each.
const INPUT_BYTES_KEPT: usize = 256 << 10;

/// A pipeline that fills the buffer doubles it, up to this. Each read of writes costs a round trip to the replicas.
const INPUT_BYTES_PIPELINED: usize = 32 << 10;

/// And up to this if its requests have at least [`LONG_REQUEST_BYTES_MIN`]. Such a read has fewer requests than
/// the smaller one has short ones, so it makes no longer turn.
const INPUT_BYTES_PIPELINED_LONG: usize = 128 << 10;
const LONG_REQUEST_BYTES_MIN: usize = 2 << 10;

/// The largest size that a buffer is rounded up to.
const INPUT_BYTES_ROUNDED: usize = 1 << 20;

/// How much the buffer grows at once while the length of a request is not known.
const INPUT_GROWTH_MAX: usize = 256 << 10;

/// A request takes so many times its size until it ends: in the input, in a job, and in commands.
const REQUEST_COPIES: usize = 3;

/// A request of many small items takes up to so many times its size for them, and up to what 10,000 do.
const ITEM_EXPANSION: usize = 64;
const ITEMS_BYTES_MAX: usize = 4 << 20;

/// How long in all the turn of a request in [parts](Rest::Parts) waits for its client, before the request pauses.
const PAUSE_AFTER: Duration = Duration::from_millis(20);

/// What a request of `bytes` reserves. A turn finds about a quarter of the limit free.
fn reservation(budget: &ConnectionBudget, bytes: usize) -> usize {
    (REQUEST_COPIES * bytes).min(budget.core().budget().limit() / 4)
}

/// The same if it may have many small items. Those of peers have the room above their soft limit.
fn reservation_with_items(budget: &ConnectionBudget, bytes: usize) -> usize {
    let items_bytes = match budget.core().budget().is_soft() {
        true => 0,
        false => (ITEM_EXPANSION * bytes).min(ITEMS_BYTES_MAX),
    };
    reservation(budget, bytes + items_bytes / REQUEST_COPIES)
}

/// Waits for the node, for which a request is not timed. A wait that ends at once leaves the timeout running, or a
/// request that takes many turns would have none.
async fn wait_untimed<T>(watch: &Watch, wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    if let Poll::Ready(result) = poll_fn(|context| Poll::Ready(wait.as_mut().poll(context))).await {
        return result;
    }
    watch.wait_for(Wait::Nothing);
    let result = wait.await;
    watch.wait_for(Wait::Request);
    result
}

/// What may follow the bytes that the next request is known to need.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Rest {
    /// At most a few options.
    #[default]
    Short,
    /// Arguments of any size.
    Arguments,
    /// Any number of parts, which the protocol collects: the commands of a transaction, or the chunks of a body.
    Parts,
}

pub(super) enum Read {
    /// So many bytes have arrived; none if a push came first.
    More(usize),
    /// The stream has ended.
    End,
    /// Memory is over budget.
    OverBudget(OverBudget),
    /// The client sent more than may be buffered, and read nothing. The rest is lost.
    PipelineTooLong,
}

/// What was received and not handled yet.
#[derive(Default)]
pub struct Input {
    buffer: Vec<u8>,
    /// Where the next request begins.
    start: usize,
    /// The next request is not whole before so many bytes of it have arrived.
    needed: usize,
    /// Whether the timeout for a whole request is running.
    pub(super) timed: bool,
    /// Whether the next request has waited for memory. It then holds some, so it waits again only after a pause.
    has_waited: bool,
    /// See [`Input::note_wait`].
    is_held_back: bool,
    /// Whether the rest of the next request is being read, past any [backlog](super::backlog).
    has_entered: bool,
    pub rest: Rest,
    /// Whether the body that is arriving may be a batch.
    pub(super) has_items: bool,
    /// What is left of [`PAUSE_AFTER`] in this turn.
    pause_in_us: u32,
    /// If the connection has had a turn: how much of its transaction was queued at the last look.
    queued: Option<usize>,
    /// Whether the last request had at least [`LONG_REQUEST_BYTES_MIN`].
    was_long: bool,
    /// Whether the buffer is larger than its requests are known to need, and than [`INPUT_BYTES_PIPELINED`].
    is_borrowed: bool,
    /// How much recent buffers held that were not kept, rounded up; 0 while memory is scarce.
    proven: usize,
    body_bytes_max: usize,
}

impl Input {
    pub(super) fn new(body_bytes_max: usize) -> Self {
        Self {
            buffer: Vec::with_capacity(INPUT_BYTES_FIRST),
            body_bytes_max,
            ..Self::default()
        }
    }

    /// The next request, as far as it has come, and what follows.
    #[inline]
    pub fn unread(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// The same; empty if that was looked at already.
    #[inline]
    pub(super) fn unseen(&self) -> &[u8] {
        match self.needed {
            0 => self.unread(),
            _ => &[],
        }
    }

    /// Whether to look for a whole request.
    #[inline]
    pub fn may_be_whole(&self) -> bool {
        let received = self.unread().len();
        received > 0 && received >= self.needed
    }

    /// The next request is not whole before so many bytes of it have arrived.
    pub fn wait_for(&mut self, bytes: usize) {
        self.needed = bytes;
    }

    /// The next request, of so many bytes, is handled.
    #[inline]
    pub fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        self.was_long = bytes >= LONG_REQUEST_BYTES_MIN;
        self.needed = 0;
        self.has_waited = false;
        self.is_held_back = false;
        self.has_entered = false;
        self.has_items = false;
        self.timed = false;
    }

    /// The next request is whole, and waits for a job. It reserves nothing meanwhile, and takes no turn after that.
    pub fn note_wait(&mut self) {
        (self.is_held_back, self.has_waited, self.queued, self.timed) = (true, false, None, false);
    }

    /// Removes bytes from the middle of the next request.
    pub fn remove(&mut self, from: usize, bytes: usize) {
        let from = self.start + from;
        self.buffer.drain(from..from + bytes);
    }

    /// Memory beyond that of an idle connection.
    #[inline]
    pub(super) fn held(&self) -> usize {
        self.buffer.capacity().saturating_sub(INPUT_BYTES_IDLE)
    }

    /// Whether the next request, or its transaction, may be much longer than `needed`.
    #[inline]
    fn is_open_ended(&self) -> bool {
        self.rest != Rest::Short
    }

    /// The share in which the next request may pass the queue for memory.
    #[inline]
    fn passing(&self) -> Passing {
        match self.rest {
            Rest::Parts => Passing::Parts,
            Rest::Short | Rest::Arguments => Passing::Input,
        }
    }

    /// Whether the buffer has to wait for a turn before it grows.
    #[inline]
    fn needs_turn_to_grow(&self, growth: usize, budget: &ConnectionBudget) -> bool {
        !self.has_waited && budget.needs_turn(self.passing(), growth, REQUEST_COPIES * self.needed)
    }

    /// Whether the next read would first wait for the core's [backlog](super::backlog).
    #[inline]
    fn awaits_backlog(&self, budget: &ConnectionBudget) -> bool {
        self.needed >= LARGE_REQUEST_BYTES_MIN
            && !self.has_entered
            && !budget.core().backlog().is_empty()
    }

    /// Whether the next read is sure to wait neither for that nor for memory.
    #[inline]
    pub(super) fn reads_at_once(&self, budget: &ConnectionBudget) -> bool {
        let fits_idle_buffer = self.needed.max(2 * self.unread().len()) <= INPUT_BYTES_IDLE;
        fits_idle_buffer || !budget.core().is_crowded() && !self.awaits_backlog(budget)
    }

    /// Reads more, as far as the budget allows. `parsed` is what the protocol holds of the next
    /// request.
    pub(super) async fn read(
        &mut self,
        stream: &mut impl Transport,
        watch: &Watch,
        budget: &mut ConnectionBudget,
        parsed: usize,
        pushes: Option<&Pushes>,
    ) -> Read {
        self.make_room(budget, parsed);
        if self.awaits_backlog(budget) {
            self.timed = false;
            watch.wait_for(Wait::Nothing);
            // Boxed, or each idle connection would reserve memory for it.
            Box::pin(wait_for_backlog(budget.core())).await;
        }
        self.has_entered |= self.needed >= LARGE_REQUEST_BYTES_MIN;
        if self.buffer.is_empty() {
            self.timed = false;
            watch.wait_for(Wait::Idle);
        } else if !self.timed {
            self.timed = true;
            watch.wait_for(Wait::Request);
        }
        let growth = self.growth();
        if growth > 0 {
            let grown = match self.needs_turn_to_grow(growth, budget) {
                // Boxed, or each idle connection would reserve memory for it.
                true => Box::pin(self.grow_in_turn(watch, budget, parsed)).await,
                false => self.grow_ahead(growth, budget, parsed),
            };
            if let Err(over) = grown {
                return Read::OverBudget(over);
            }
        }
        if self.rest == Rest::Parts && budget.is_reserved() {
            // Boxed, or each idle connection would reserve memory for it.
            return Box::pin(self.receive_in_turn(stream, budget, pushes)).await;
        }
        self.receive(stream, pushes).await
    }

    #[inline(always)]
    async fn receive(&mut self, stream: &mut impl Transport, pushes: Option<&Pushes>) -> Read {
        if let Some(pushes) = pushes
            && !pushes.wait(stream).await
        {
            return Read::More(0);
        }
        let (read, buffer) = stream.read(std::mem::take(&mut self.buffer)).await;
        self.buffer = buffer;
        match read {
            Ok(count) if count > 0 => Read::More(count),
            Err(error) if error.kind() == PIPELINE_TOO_LONG => Read::PipelineTooLong,
            _ => Read::End,
        }
    }

    /// Receives more parts of a request whose turn reserves for the largest. If the client is slow, the request
    /// pauses, so that others have their turns meanwhile.
    async fn receive_in_turn(
        &mut self,
        stream: &mut impl Transport,
        budget: &mut ConnectionBudget,
        pushes: Option<&Pushes>,
    ) -> Read {
        // What others have returned goes to this turn before it goes to the next.
        self.reserve_for_parts(budget);
        let (began, left) = (
            Instant::now(),
            Duration::from_micros(self.pause_in_us.into()),
        );
        let read = {
            let (mut receive, mut limit) = (pin!(self.receive(stream, pushes)), left);
            loop {
                match runtime::timeout(limit, receive.as_mut()).await {
                    Some(read) => break read,
                    None if budget.try_pause() => break receive.await,
                    None => limit = PAUSE_AFTER,
                }
            }
        };
        self.pause_in_us = left.saturating_sub(began.elapsed()).as_micros() as u32;
        if !budget.is_reserved() {
            (self.has_waited, self.queued) = (false, None);
        }
        read
    }

    /// Drops what was handled.
    #[inline(always)]
    fn make_room(&mut self, budget: &mut ConnectionBudget, parsed: usize) {
        // Most reads bring whole, small requests into a small buffer.
        if self.start == self.buffer.len() && self.start < INPUT_BYTES_FIRST && self.held() == 0 {
            self.buffer.clear();
            self.start = 0;
        } else {
            self.resize(budget, parsed);
        }
        budget.hold(self.held() + parsed);
    }

    /// Drops what was handled, and sizes the buffer for what the last read has shown.
    #[inline(never)]
    fn resize(&mut self, budget: &mut ConnectionBudget, parsed: usize) {
        // The first buffer was filled, or holds only a part of a request.
        let received = self.buffer.len();
        if received == INPUT_BYTES_FIRST || self.start < received {
            self.buffer
                .reserve_exact(INPUT_BYTES_IDLE.saturating_sub(received));
        }
        let was_filled = self.start > 0 && received == self.buffer.capacity();
        let is_roomy = budget.core().is_roomy();
        self.compact(is_roomy);
        if was_filled && is_roomy {
            self.grow_for_pipeline(received, budget, parsed);
        }
    }

    /// Grows a buffer that a pipeline has filled with so many bytes, if the budget allows.
    fn grow_for_pipeline(&mut self, received: usize, budget: &mut ConnectionBudget, parsed: usize) {
        // If no request has begun, the client may now be idle.
        let most = match self.was_long && !self.buffer.is_empty() {
            true => INPUT_BYTES_PIPELINED_LONG,
            false => INPUT_BYTES_PIPELINED,
        };
        let size = (2 * received).max(self.proven);
        let size = size.min(most).min(self.body_bytes_max);
        if size > received
            && let growth @ 1.. = size.saturating_sub(self.buffer.capacity())
            && self.grow(growth, budget, parsed).is_ok()
        {
            self.is_borrowed |= size > INPUT_BYTES_PIPELINED;
        }
    }

    /// Grows by at least `growth`. With memory to spare, two kinds of buffer grow to a power of two: one for further
    /// arguments, so that they come in few reads, and one that is too large to keep, so that the allocator has a
    /// block of its size at hand.
    fn grow_ahead(
        &mut self,
        growth: usize,
        budget: &mut ConnectionBudget,
        parsed: usize,
    ) -> Result<(), OverBudget> {
        let capacity = self.buffer.capacity();
        let size = match (self.rest, capacity + growth) {
            (Rest::Arguments, least) => least.max(self.proven.min(INPUT_BYTES_ROUNDED)),
            (_, ..=INPUT_BYTES_KEPT) => return self.grow(growth, budget, parsed),
            (_, least) => least,
        };
        let size = size.next_power_of_two();
        if size > INPUT_BYTES_ROUNDED || !budget.core().budget().is_roomy_with(size - capacity) {
            return self.grow(growth, budget, parsed);
        }
        self.is_borrowed |= size > INPUT_BYTES_PIPELINED;
        self.grow(size - capacity, budget, parsed)
    }

    fn grow(
        &mut self,
        growth: usize,
        budget: &mut ConnectionBudget,
        parsed: usize,
    ) -> Result<(), OverBudget> {
        budget.admit(growth)?;
        let spare = self.buffer.capacity() - self.buffer.len();
        self.buffer.reserve_exact(spare + growth);
        budget.hold_for(self.passing(), self.held() + parsed);
        Ok(())
    }

    /// The size of the next request with its transaction, as far as it is known.
    #[inline]
    fn request_bytes(&self, parsed: usize) -> usize {
        let queued = if self.is_open_ended() { parsed } else { 0 };
        self.needed.max(self.unread().len()) + queued
    }

    /// Reserves the memory for the copies of a large request that is about to run, because others may fill
    /// the budget while it does. False if it has to [wait](Input::reserve_in_turn) for that.
    #[inline]
    pub(super) fn try_reserve(&self, budget: &mut ConnectionBudget, parsed: usize) -> bool {
        let bytes = self.request_bytes(parsed);
        if bytes <= SMALL_BYTES_MAX
            || self.has_waited
            || self.is_held_back
            || budget.is_reserved()
            || !self.may_be_whole()
        {
            return true;
        }
        // Only parsing shows its items, and then it is too late to wait.
        let may_have_items = match self.rest {
            Rest::Short => self.has_items || self.needed == 0,
            Rest::Arguments => true,
            // A transaction would keep their room for long.
            Rest::Parts => budget.core().is_crowded(),
        };
        let needed = match may_have_items {
            true => reservation_with_items(budget, bytes),
            false => reservation(budget, bytes),
        };
        let has_room = !budget.needs_turn(self.passing(), (REQUEST_COPIES - 1) * bytes, 0)
            && budget.has_room_for(needed);
        if has_room {
            budget.reserve(budget.held() + needed);
        }
        has_room
    }

    /// Reserves what [`Input::try_reserve`] could not.
    pub(super) async fn reserve_in_turn(
        &mut self,
        watch: &Watch,
        budget: &mut ConnectionBudget,
        parsed: usize,
    ) {
        self.wait_to_pass(watch, budget, parsed).await;
        if !self.try_reserve(budget, parsed) {
            self.take_turn(watch, budget, parsed).await;
        }
    }

    /// See [`wait_to_pass`]. The request has no timeout meanwhile.
    async fn wait_to_pass(&self, watch: &Watch, budget: &ConnectionBudget, parsed: usize) {
        let bytes = REQUEST_COPIES * self.request_bytes(parsed);
        wait_untimed(watch, wait_to_pass(budget.core(), bytes)).await;
    }

    /// Waits for memory, and then reserves all that the request may need. Step by step, many requests
    /// would each get a part, and none could end. False if memory is stuck.
    async fn take_turn(
        &mut self,
        watch: &Watch,
        budget: &mut ConnectionBudget,
        parsed: usize,
    ) -> bool {
        let core = Rc::clone(budget.core());
        let turn = wait_untimed(watch, wait_to_receive(&core, self.needed)).await;
        // Another core may have taken the room meanwhile.
        let has_room = wait_untimed(watch, turn.wait_for_room(self.needed)).await;
        self.has_waited = true;
        if has_room {
            let known = self.request_bytes(parsed);
            let likely = match self.rest {
                Rest::Arguments => known.max(self.body_bytes_max),
                Rest::Short | Rest::Parts => known,
            };
            budget.reserve(match self.has_items || self.may_be_whole() {
                true => reservation_with_items(budget, likely),
                false => reservation(budget, likely),
            });
            if self.rest == Rest::Parts {
                self.reserve_for_parts(budget);
            }
            (self.queued, self.pause_in_us) = (Some(0), PAUSE_AFTER.as_micros() as u32);
        }
        has_room
    }

    /// Extends the reservation of a turn towards that of the largest request.
    fn reserve_for_parts(&self, budget: &mut ConnectionBudget) {
        budget.reserve_spare(reservation(budget, self.body_bytes_max));
    }

    /// Gives up the reservation of a request that was handled, unless its transaction has had a turn and
    /// goes on.
    #[cold]
    pub(super) fn release(&mut self, budget: &mut ConnectionBudget, parsed: usize) {
        // Less than before means that this is the next transaction.
        let has_grown = |queued: usize| parsed >= queued.max(SMALL_BYTES_MAX);
        if self.has_waited || self.is_open_ended() && self.queued.is_some_and(has_grown) {
            self.queued = Some(parsed);
        } else {
            self.queued = None;
            budget.reserve(0);
            if self.rest == Rest::Parts {
                budget.count_parts(self.held() + parsed);
            }
        }
    }

    /// Grows once it may pass, or else in its turn by all that the request is known to need.
    async fn grow_in_turn(
        &mut self,
        watch: &Watch,
        budget: &mut ConnectionBudget,
        parsed: usize,
    ) -> Result<(), OverBudget> {
        self.wait_to_pass(watch, budget, parsed).await;
        let needs_turn = self.needs_turn_to_grow(self.growth(), budget);
        let rest = match needs_turn && self.take_turn(watch, budget, parsed).await {
            // Options may follow a value.
            true => (self.needed + INPUT_BYTES_IDLE / 2).saturating_sub(self.buffer.capacity()),
            false => 0,
        };
        self.grow(rest.max(self.growth()), budget, parsed)
    }

    /// Drops what was handled, and a buffer that is far larger than the rest.
    #[inline]
    fn compact(&mut self, is_roomy: bool) {
        let kept = match is_roomy {
            true => INPUT_BYTES_KEPT,
            false => INPUT_BYTES_IDLE,
        };
        let is_too_large = self.buffer.capacity() > kept;
        if !is_roomy {
            self.proven = 0;
        } else if self.start > 0 && (is_too_large || self.is_borrowed) {
            // The last read of a pipeline is short, so one read only halves it.
            self.proven = self.start.next_power_of_two().max(self.proven / 2);
        }
        self.buffer.drain(..self.start);
        self.start = 0;
        if is_too_large && self.buffer.len() <= INPUT_BYTES_IDLE / 2
            || self.is_borrowed && self.buffer.is_empty()
        {
            let mut small = Vec::with_capacity(INPUT_BYTES_IDLE);
            small.extend_from_slice(&self.buffer);
            (self.buffer, self.is_borrowed) = (small, false);
        }
    }

    /// How much the buffer must grow for the next read. At most as much as was received for this request,
    /// or twice that of an earlier one: memory follows bytes that came, not bytes that were announced.
    #[inline]
    fn growth(&self) -> usize {
        let received = self.buffer.len().max(INPUT_BYTES_IDLE);
        let spare = self.buffer.capacity() - self.buffer.len();
        let missing = self.needed.saturating_sub(self.buffer.len());
        let wanted = if missing > spare.max(received) && missing <= self.proven {
            // Options may follow a value.
            missing + INPUT_BYTES_IDLE / 2
        } else if missing > 1 {
            missing.min(received)
        } else if spare < INPUT_BYTES_IDLE / 4 {
            // Where the request ends is not known yet.
            received.min(INPUT_GROWTH_MAX)
        } else {
            0
        };
        wanted.saturating_sub(spare)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::{Budget, CoreBudget};

    const KIB: usize = 1 << 10;

    /// A connection whose socket has all that the client has sent.
    struct Receiving {
        input: Input,
        budget: ConnectionBudget,
    }

    /// What it took to receive some requests.
    #[derive(Default)]
    struct Effort {
        reads: usize,
        capacity_max: usize,
    }

    impl Receiving {
        fn within(limit: usize) -> Self {
            Self {
                input: Input::new(8 << 20),
                budget: ConnectionBudget::new(Rc::new(CoreBudget::new(Budget::new(limit)))),
            }
        }

        fn roomy() -> Self {
            Self::within(256 << 20)
        }

        /// Receives and handles a pipeline of equal requests, and prepares for the next read. Each argument tells
        /// only its own length, and as in Redis' protocol a short request tells none.
        fn receive(&mut self, requests: usize, arguments: usize, argument_bytes: usize) -> Effort {
            let (input, budget) = (&mut self.input, &mut self.budget);
            let request_bytes = arguments * argument_bytes;
            let (mut left, mut effort) = (requests * request_bytes, Effort::default());
            loop {
                input.make_room(budget, 0);
                if let growth @ 1.. = input.growth() {
                    input.grow_ahead(growth, budget, 0).unwrap();
                }
                if left == 0 {
                    return effort;
                }
                let (len, capacity) = (input.buffer.len(), input.buffer.capacity());
                let count = left.min(capacity - len);
                input.buffer.resize(len + count, 0);
                left -= count;
                effort.reads += 1;
                effort.capacity_max = effort.capacity_max.max(capacity);
                while input.unread().len() >= request_bytes {
                    input.consume(request_bytes);
                }
                input.rest = Rest::Short;
                if let unread @ 1.. = input.unread().len() {
                    let end = (unread + 1).next_multiple_of(argument_bytes);
                    input.wait_for(if end > 16 * KIB { end } else { unread + 1 });
                    if end < request_bytes {
                        input.rest = Rest::Arguments;
                    }
                }
            }
        }
    }

    #[test]
    fn many_arguments_come_in_few_reads() {
        let mut connection = Receiving::roomy();
        assert!(connection.receive(1, 100, 2500).reads <= 8);
        assert_eq!(connection.receive(1, 100, 2500).reads, 2);
    }

    #[test]
    fn requests_too_large_to_keep_get_buffers_of_one_size() {
        let mut connection = Receiving::roomy();
        connection.receive(1, 1, 260 * KIB);
        for bytes in [270 * KIB, 400 * KIB, 300 * KIB] {
            let effort = connection.receive(1, 1, bytes);
            assert_eq!((effort.reads, effort.capacity_max), (2, 512 * KIB));
        }
    }

    #[test]
    fn only_a_pipeline_of_long_requests_gets_long_reads() {
        let largest = |bytes| Receiving::roomy().receive(1000, 1, bytes).capacity_max;
        assert_eq!(largest(140), INPUT_BYTES_PIPELINED);
        assert_eq!(largest(4040), INPUT_BYTES_PIPELINED_LONG);
    }

    #[test]
    fn an_idle_connection_keeps_no_borrowed_buffer() {
        for (requests, arguments, bytes) in [(100, 1, 4040), (1, 20, 2500), (1, 100, 2500)] {
            let mut connection = Receiving::roomy();
            connection.receive(requests, arguments, bytes);
            assert_eq!(connection.budget.held(), 0, "{requests} of {arguments}");
        }
    }

    #[test]
    fn a_buffer_is_not_rounded_up_while_memory_is_scarce() {
        let effort = Receiving::within(1 << 20).receive(1, 1, 300 * KIB);
        assert_eq!(effort.capacity_max, 300 * KIB);
    }

    #[test]
    fn a_large_request_is_forgotten_after_smaller_ones() {
        let mut connection = Receiving::roomy();
        connection.receive(1, 100, 10_000);
        let last = (0..8).map(|_| connection.receive(1, 4, 2500)).last();
        assert!(last.unwrap().capacity_max <= INPUT_BYTES_PIPELINED);
    }
}
