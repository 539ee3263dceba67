//! What a simulated descriptor stands for, and edge-triggered epoll over those.

use super::network::Socket;
use super::{Kernel, Time, Waiter};

pub type FileId = usize;

pub const READABLE: u32 = libc::EPOLLIN as u32;
pub const WRITABLE: u32 = libc::EPOLLOUT as u32;
/// These are reported whether or not they are asked for.
pub const BROKEN: u32 = (libc::EPOLLHUP | libc::EPOLLERR) as u32;

pub struct File {
    pub kind: Kind,
    pub descriptors: usize,
    pub watches: Vec<Watch>,
    /// Who is woken by each of its events.
    pub(super) waiter: Option<Waiter>,
}

pub enum Kind {
    Socket(Socket),
    /// With the watches that have had an event since the last wait.
    Epoll(Vec<Watch>),
    /// With the time at which it expires.
    Timer(Option<Time>),
    /// With whether it was ever written. Nodes never read one.
    Event(bool),
}

/// One descriptor in one epoll.
#[derive(Clone, Copy, PartialEq)]
pub struct Watch {
    pub epoll: FileId,
    pub file: FileId,
    pub descriptor: u64,
    pub events: u32,
    pub token: u64,
}

impl Kernel<'_> {
    pub(super) fn open(&mut self, kind: Kind) -> FileId {
        self.files.push(File {
            kind,
            descriptors: 1,
            watches: Vec::new(),
            waiter: None,
        });
        self.files.len() - 1
    }

    pub fn close(&mut self, id: FileId) {
        let file = &mut self.files[id];
        file.descriptors -= 1;
        if file.descriptors == 0 {
            (file.watches, file.waiter) = Default::default();
            if matches!(file.kind, Kind::Socket(_)) {
                self.disconnect(id);
            }
        }
    }

    pub(super) fn readiness(&self, id: FileId) -> u32 {
        match &self.files[id].kind {
            Kind::Socket(socket) => socket.readiness(),
            Kind::Timer(Some(due)) if *due <= self.now() => READABLE,
            Kind::Event(true) => READABLE,
            _ => 0,
        }
    }

    pub(super) fn expire(&mut self, timer: FileId) {
        // It may have been set again.
        if self.readiness(timer) != 0 {
            self.notify(timer, READABLE);
        }
    }

    pub(super) fn notify(&mut self, id: FileId, events: u32) {
        if let Some(waiter) = self.files[id].waiter {
            self.wake(waiter);
        }
        for watch in self.files[id].watches.clone() {
            if let Kind::Epoll(ready) = &mut self.files[watch.epoll].kind
                && (watch.events | BROKEN) & events != 0
                && !ready.contains(&watch)
            {
                ready.push(watch);
                self.notify(watch.epoll, READABLE);
            }
        }
    }

    /// The events and tokens of one wait. Their order decides which task of a core runs first.
    pub(super) fn take_events(&mut self, epoll: FileId) -> Vec<(u32, u64)> {
        let Kind::Epoll(ready) = &mut self.files[epoll].kind else {
            panic!("it is no epoll")
        };
        let mut ready = std::mem::take(ready);
        ready.retain(|it| self.files[it.file].watches.contains(it));
        self.dice.shuffle(&mut ready);
        let events = ready
            .iter()
            .map(|it| (self.readiness(it.file) & (it.events | BROKEN), it.token));
        events.filter(|it| it.0 != 0).collect()
    }
}
