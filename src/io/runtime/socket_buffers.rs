//! Bounds what the kernel holds in a core's sockets, which cgroup v2 charges to the container.
//!
//! By itself the kernel lets each socket grow to megabytes in both directions. Those fill just when the node is
//! short of memory: requests wait for their turn, or clients read slowly. So the sockets of a [`Party`] share two
//! allowances, beyond about 128 KiB that each has anyway.
//!
//! * **Receiving.** A window that was advertised cannot be taken back without losing packets. So a buffer is locked
//!   at its first size. It is unlocked while large reads come and it is small beside what is left of the allowance.
//!   Its growth is charged until the socket closes. Linux has this lock since 5.15.
//! * **Sending.** What the other end has yet to acknowledge is charged. Once the allowance is used up, a socket takes
//!   only a little more than its window lets it send (`TCP_NOTSENT_LOWAT`). That costs wakeups, but no throughput.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use super::Aborter;

/// From asm-generic/socket.h and linux/socket.h.
const SO_BUF_LOCK: libc::c_int = 72;
const SOCK_RCVBUF_LOCK: libc::c_int = 2;

/// What a socket may hold in each direction without a charge: Linux's first receive buffer.
pub const SOCKET_BYTES_FREE: usize = 128 << 10;

/// Smaller reads do not show that a window is too small.
const LARGE_READ_BYTES_MIN: usize = 8 << 10;

/// A receive buffer grows while it is below 1/N of what is left.
const GROWTH_SHARE: usize = 8;

/// A socket's send queue is measured after so many bytes.
const SEND_LOOK_BYTES: u64 = 64 << 10;

/// The `TCP_NOTSENT_LOWAT` beyond the allowance. A write may exceed it by one packet of 64 KiB.
const UNSENT_BYTES_MAX: libc::c_int = 32 << 10;

/// How old the charges for sending may be when a socket is throttled for them.
const RECOUNT_AFTER: Duration = Duration::from_millis(1);

/// Each has its own allowances, so that clients cannot slow replication.
#[derive(Clone, Copy, Debug)]
pub enum Party {
    Clients,
    Peers,
}

#[derive(Default)]
struct Ledger {
    receiving: usize,
    sending: usize,
    /// Each socket that is charged for sending. Nothing tells when its queue has drained.
    senders: Vec<Aborter>,
    recounted: Option<Instant>,
}

thread_local! {
    static ALLOWANCE: Cell<Option<usize>> = const { Cell::new(None) };
    static LEDGERS: RefCell<[Ledger; 2]> = RefCell::default();
}

/// Sets each allowance of this thread. Without one, its sockets are left to the kernel.
pub fn set_socket_allowance(bytes: usize) {
    ALLOWANCE.set(Some(bytes));
}

/// One socket's part in the allowances.
#[derive(Default)]
pub(super) struct Charges {
    party: Cell<Option<Party>>,
    is_unlocked: Cell<bool>,
    is_throttled: Cell<bool>,
    is_listed: Cell<bool>,
    receiving: Cell<usize>,
    sending: Cell<usize>,
    /// After how many bytes in all each direction is measured again.
    next_received: Cell<u64>,
    next_written: Cell<u64>,
}

impl Charges {
    pub(super) fn party(&self) -> Option<Party> {
        self.party.get()
    }

    /// Does nothing for a socket without a party, or once its thread has begun to end.
    fn with_ledger(&self, act: impl FnOnce(&mut Ledger, usize)) {
        if let Some((party, allowance)) = self.party().zip(ALLOWANCE.get()) {
            let _ = LEDGERS.try_with(|all| act(&mut all.borrow_mut()[party as usize], allowance));
        }
    }

    /// Must be called once the socket has ended.
    pub(super) fn release(&self) {
        self.with_ledger(|ledger, _| {
            ledger.receiving -= self.receiving.take();
            ledger.sending -= self.sending.take();
            if self.is_listed.take() {
                // The list would keep what the socket has read ahead.
                ledger.senders.retain(Aborter::is_alive);
            }
        });
    }
}

impl Ledger {
    /// Charges what `socket` has queued, and `more` that it is about to.
    fn charge_sender(&mut self, socket: &Aborter, more: usize) -> usize {
        let queued = (socket.written() - socket.delivered()) as usize;
        let charge = (queued + more).saturating_sub(SOCKET_BYTES_FREE);
        self.sending += charge;
        self.sending -= socket.charges().sending.replace(charge);
        charge
    }

    fn recount_senders(&mut self) {
        if (self.recounted).is_some_and(|at| at.elapsed() < RECOUNT_AFTER) {
            return;
        }
        let mut senders = std::mem::take(&mut self.senders);
        senders.retain(|socket| {
            let stays = self.charge_sender(socket, 0) > 0;
            socket.charges().is_listed.set(stays);
            stays
        });
        self.senders = senders;
        self.recounted = Some(Instant::now());
    }
}

impl Aborter {
    /// Has a new socket share the allowances of `party`.
    pub fn bound_buffers(&self, party: Party) {
        if ALLOWANCE.get().is_some() {
            self.charges().party.set(Some(party));
            self.charges().next_written.set(SEND_LOOK_BYTES);
            self.lock_receive_buffer(true);
        }
    }

    /// The most that the kernel now keeps of what arrives.
    pub fn receive_buffer_bytes(&self) -> usize {
        (self.with_socket(socket2::Socket::recv_buffer_size)).unwrap_or(0)
    }

    fn lock_receive_buffer(&self, locks: bool) {
        let locks = if locks { SOCK_RCVBUF_LOCK } else { 0 };
        let _ = self.set_option(libc::SOL_SOCKET, SO_BUF_LOCK, locks);
    }

    /// Must be called after each read. Only a read makes the kernel enlarge a receive buffer.
    #[inline]
    pub(super) fn charge_read(&self, bytes: usize) {
        let (charges, is_large) = (self.charges(), bytes >= LARGE_READ_BYTES_MIN);
        if (is_large || charges.is_unlocked.get()) && self.received() >= charges.next_received.get()
        {
            self.look_at_receive_buffer(is_large);
        }
    }

    #[cold]
    fn look_at_receive_buffer(&self, is_needed: bool) {
        let charges = self.charges();
        charges.with_ledger(|ledger, allowance| {
            let size = self.receive_buffer_bytes();
            ledger.receiving -= charges.receiving.get();
            let unlocks =
                is_needed && size < allowance.saturating_sub(ledger.receiving) / GROWTH_SHARE;
            // An unlocked buffer is likely to double before the next look.
            let charge = (size << u8::from(unlocks)).saturating_sub(SOCKET_BYTES_FREE);
            charges.receiving.set(charge);
            ledger.receiving += charge;
            charges.next_received.set(self.received() + size as u64 / 2);
            if charges.is_unlocked.replace(unlocks) != unlocks {
                self.lock_receive_buffer(!unlocks);
            }
        });
    }

    /// Must be called before each write.
    #[inline]
    pub(super) fn charge_write(&self, bytes: usize) {
        if self.written() + bytes as u64 > self.charges().next_written.get() {
            self.look_at_send_queue(bytes);
        }
    }

    #[cold]
    fn look_at_send_queue(&self, bytes: usize) {
        let charges = self.charges();
        charges.next_written.set(self.written() + SEND_LOOK_BYTES);
        charges.with_ledger(|ledger, allowance| {
            if ledger.sending >= allowance {
                ledger.recount_senders();
            }
            if ledger.charge_sender(self, bytes) > 0 && !charges.is_listed.replace(true) {
                ledger.senders.push(self.clone());
            }
            let throttles = ledger.sending >= allowance;
            if charges.is_throttled.replace(throttles) != throttles {
                // 0 stands for the system's setting.
                let unsent_max = if throttles { UNSENT_BYTES_MAX } else { 0 };
                let _ = self.set_option(libc::SOL_TCP, libc::TCP_NOTSENT_LOWAT, unsent_max);
            }
        });
    }
}
