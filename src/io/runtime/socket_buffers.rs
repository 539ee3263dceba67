//! Bounds what the kernel holds in a core's sockets, which cgroup v2 charges to the container.
//!
//! By itself the kernel lets each socket grow to megabytes in both directions. Those fill just when the node is
//! short of memory: requests wait for their turn, or clients read slowly. So the sockets of a [`Party`] share an
//! allowance for each direction, beyond about 128 KiB that each has anyway. Only bytes that are queued count.
//! Once the allowance is used up, sockets are *throttled*:
//!
//! * **Receiving.** A buffer is locked at its size, which Linux can do since 5.15.
//! * **Sending.** A socket takes only a little more than its window lets it send (`TCP_NOTSENT_LOWAT`). That costs
//!   wakeups, but no throughput.
//!
//! A window cannot be taken back without losing packets, whose senders then back off for seconds. And it can fill faster
//! than items give way. So the sizes of the buffers, their *ceilings*, may only add up to the *reserve* that even
//! a full node has free. One step of growth can be megabytes, so a buffer is unlocked only while large reads come.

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

/// A queue is measured after so many bytes have passed it.
const LOOK_BYTES: u64 = 64 << 10;

/// The `TCP_NOTSENT_LOWAT` beyond the allowance. A write may exceed it by one packet of 64 KiB.
const UNSENT_BYTES_MAX: libc::c_int = 32 << 10;

/// The pause between two measurements of all queues, for each socket. It bounds their share of the CPU.
const RECOUNT_AFTER: Duration = Duration::from_micros(20);

/// Each has its own allowances, so that clients cannot slow replication.
#[derive(Clone, Copy, Debug)]
pub enum Party {
    Clients,
    Peers,
}

#[derive(Clone, Copy)]
enum Direction {
    Receiving,
    Sending,
}

/// The sockets of one party, in one direction.
#[derive(Default)]
struct Ledger {
    /// Each socket that has a ceiling. Nothing tells when its queue fills or drains.
    sockets: Vec<Aborter>,
    /// The sums of their charges.
    ceilings: usize,
    queued: usize,
    recounted: Option<Instant>,
}

thread_local! {
    static ALLOWANCE: Cell<Option<usize>> = const { Cell::new(None) };
    static RESERVE: Cell<usize> = const { Cell::new(usize::MAX) };
    static LEDGERS: RefCell<[[Ledger; 2]; 2]> = RefCell::default();
}

/// Sets this thread's share of the reserve.
pub fn set_socket_reserve(bytes: usize) {
    RESERVE.set(bytes);
}

/// Sets each allowance of this thread. Without one, its sockets are left to the kernel.
pub fn set_socket_allowance(bytes: usize) {
    ALLOWANCE.set(Some(bytes));
}

/// One socket's part in a [`Ledger`].
#[derive(Default)]
struct Charge {
    /// What it held at the last look, and the most that it can hold before the next.
    queued: Cell<usize>,
    ceiling: Cell<usize>,
    is_listed: Cell<bool>,
    is_throttled: Cell<bool>,
    /// How many bytes had passed at that look.
    looked_at: Cell<u64>,
}

/// One socket's part in the allowances.
#[derive(Default)]
pub(super) struct Charges {
    party: Cell<Option<Party>>,
    directions: [Charge; 2],
}

impl Charges {
    pub(super) fn party(&self) -> Option<Party> {
        self.party.get()
    }

    /// Does nothing for a socket without a party, or once its thread has begun to end.
    fn with_ledger(&self, direction: Direction, act: impl FnOnce(&mut Ledger, &Charge, usize)) {
        if let Some((party, allowance)) = self.party().zip(ALLOWANCE.get()) {
            let _ = LEDGERS.try_with(|all| {
                let ledger = &mut all.borrow_mut()[party as usize][direction as usize];
                act(ledger, &self.directions[direction as usize], allowance);
            });
        }
    }

    /// Must be called once the socket has ended.
    pub(super) fn release(&self) {
        for direction in [Direction::Receiving, Direction::Sending] {
            self.with_ledger(direction, |ledger, charge, _| {
                ledger.set(charge, [0, 0]);
                if charge.is_listed.take() {
                    // The list would keep what the socket has read ahead.
                    ledger.sockets.retain(Aborter::is_alive);
                }
            });
        }
    }
}

impl Ledger {
    fn set(&mut self, charge: &Charge, bytes: [usize; 2]) {
        let [queued, ceiling] = bytes.map(|it| it.saturating_sub(SOCKET_BYTES_FREE));
        self.queued = self.queued + queued - charge.queued.replace(queued);
        self.ceilings = self.ceilings + ceiling - charge.ceiling.replace(ceiling);
    }

    /// Charges what `socket` has queued, and `more` that it is about to.
    fn measure(&mut self, socket: &Aborter, direction: Direction, more: usize) {
        let charge = socket.charge(direction);
        self.set(
            charge,
            match direction {
                Direction::Receiving => {
                    [socket.queued(libc::FIONREAD), socket.receive_buffer_bytes()]
                }
                Direction::Sending => [socket.queued(libc::TIOCOUTQ) + more; 2],
            },
        );
        if charge.ceiling.get() > 0 && !charge.is_listed.replace(true) {
            self.sockets.push(socket.clone());
        }
    }

    /// Measures all sockets, unless it has just done so.
    fn recount(&mut self, direction: Direction) {
        if (self.recounted)
            .is_some_and(|at| at.elapsed() < RECOUNT_AFTER * self.sockets.len() as u32)
        {
            return;
        }
        for socket in std::mem::take(&mut self.sockets) {
            socket.charge(direction).is_listed.set(false);
            self.measure(&socket, direction, 0);
        }
        self.recounted = Some(Instant::now());
    }
}

impl Aborter {
    /// Has a new socket share the allowances of `party`.
    pub fn bound_buffers(&self, party: Party) {
        self.charges().party.set(Some(party));
        self.throttle(Direction::Receiving, ALLOWANCE.get().is_some());
    }

    /// The most that the kernel now keeps of what arrives.
    pub fn receive_buffer_bytes(&self) -> usize {
        (self.with_socket(socket2::Socket::recv_buffer_size)).unwrap_or(0)
    }

    #[inline]
    fn charge(&self, direction: Direction) -> &Charge {
        &self.charges().directions[direction as usize]
    }

    /// Must be called after each read. Only a read makes the kernel enlarge a receive buffer.
    #[inline]
    pub(super) fn charge_read(&self, bytes: usize) {
        let charge = self.charge(Direction::Receiving);
        let is_large = bytes >= LARGE_READ_BYTES_MIN;
        if (is_large || !charge.is_throttled.get())
            && self.received() > charge.looked_at.get() + LOOK_BYTES
        {
            charge.looked_at.set(self.received());
            self.look(Direction::Receiving, 0, |ledger| {
                is_large && ledger.ceilings < RESERVE.get()
            });
        }
    }

    /// Must be called before each write.
    #[inline]
    pub(super) fn charge_write(&self, bytes: usize) {
        let charge = self.charge(Direction::Sending);
        if self.written() + bytes as u64 > charge.looked_at.get() + LOOK_BYTES {
            charge.looked_at.set(self.written());
            self.look(Direction::Sending, bytes, |_| true);
        }
    }

    #[cold]
    fn look(&self, direction: Direction, more: usize, may_grow: impl FnOnce(&Ledger) -> bool) {
        self.charges()
            .with_ledger(direction, |ledger, _, allowance| {
                if ledger.ceilings >= allowance {
                    ledger.recount(direction);
                }
                ledger.measure(self, direction, more);
                self.throttle(direction, ledger.queued >= allowance || !may_grow(ledger));
            });
    }

    fn throttle(&self, direction: Direction, throttles: bool) {
        if self.charge(direction).is_throttled.replace(throttles) != throttles {
            let (level, name, value) = match direction {
                Direction::Receiving => (libc::SOL_SOCKET, SO_BUF_LOCK, SOCK_RCVBUF_LOCK),
                Direction::Sending => (libc::SOL_TCP, libc::TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX),
            };
            // 0 stands for the system's setting.
            let _ = self.set_option(level, name, if throttles { value } else { 0 });
        }
    }
}
