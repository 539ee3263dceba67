//! TCP as programs see it: ordered bytes that arrive late and in parts, a window, ends and resets.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};

use super::files::{BROKEN, FileId, Kind, READABLE, WRITABLE};
use super::{Event, Kernel, MICROSECOND, MILLISECOND, Time, Waiter};

const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);
const CLIENT_DELAY: Time = 30 * MICROSECOND;
const WINDOW_BYTES: usize = 1 << 20;

pub type Errno = i32;

pub enum Packet {
    /// The other end of a new connection, for a listener.
    Connection(FileId),
    Bytes(Vec<u8>),
    End,
    Reset,
}

pub struct Socket {
    pub local: SocketAddrV4,
    pub peer: Option<FileId>,
    /// `Some` while it listens.
    pub backlog: Option<VecDeque<FileId>>,
    pub is_blocking: bool,
    /// What it has sent that the peer has yet to read, and the most of that.
    pub unread_bytes: usize,
    window_bytes: usize,
    received: Vec<u8>,
    last_arrival: Time,
    is_input_over: bool,
    is_output_over: bool,
    is_reset: bool,
}

impl Socket {
    pub fn readiness(&self) -> u32 {
        let has_input =
            !self.received.is_empty() || self.backlog.as_ref().is_some_and(|it| !it.is_empty());
        let states = [
            (has_input, READABLE),
            (self.is_input_over, READABLE | libc::EPOLLRDHUP as u32),
            (
                self.unread_bytes < self.window_bytes || self.is_output_over,
                WRITABLE,
            ),
            (
                self.is_input_over && self.is_output_over,
                libc::EPOLLHUP as u32,
            ),
            (self.is_reset, BROKEN),
        ];
        states
            .iter()
            .filter(|it| it.0)
            .fold(0, |all, it| all | it.1)
    }
}

impl Kernel<'_> {
    /// Connects a client, which each event of the socket then wakes. The node can send `window_bytes` that are not read.
    pub fn dial(
        &mut self,
        client: usize,
        server: SocketAddrV4,
        window_bytes: usize,
    ) -> Result<FileId, Errno> {
        let id = self.open_socket(CLIENTS);
        self.files[id].waiter = Some(Waiter::Client(client));
        let peer = self.connect(id, server)?;
        self.socket(peer).window_bytes = window_bytes;
        Ok(id)
    }

    pub(super) fn open_socket(&mut self, host: Ipv4Addr) -> FileId {
        let port = 32_768 + self.dice.below(28_000) as u16;
        self.open(Kind::Socket(Socket {
            local: SocketAddrV4::new(host, port),
            peer: None,
            backlog: None,
            is_blocking: false,
            unread_bytes: 0,
            window_bytes: WINDOW_BYTES,
            received: Vec::new(),
            last_arrival: 0,
            is_input_over: false,
            is_output_over: false,
            is_reset: false,
        }))
    }

    pub(super) fn socket(&mut self, id: FileId) -> &mut Socket {
        match &mut self.files[id].kind {
            Kind::Socket(socket) => socket,
            _ => panic!("it is no socket"),
        }
    }

    /// Returns the other end. The source port chooses among the listeners of an address, as the nodes' filter does.
    pub(super) fn connect(&mut self, id: FileId, server: SocketAddrV4) -> Result<FileId, Errno> {
        let listens = |&file: &FileId| matches!(&self.files[file].kind, Kind::Socket(it) if it.backlog.is_some() && it.local == server);
        let listeners = Vec::from_iter((0..self.files.len()).filter(listens));
        let chosen = usize::from(self.socket(id).local.port()).checked_rem(listeners.len());
        let listener = listeners[chosen.ok_or(libc::ECONNREFUSED)?];
        let peer = self.open_peer(id, server);
        let due = self.next_arrival(id, peer);
        self.schedule(due, Event::Arrive(listener, Packet::Connection(peer)));
        Ok(peer)
    }

    pub(super) fn open_peer(&mut self, id: FileId, address: SocketAddrV4) -> FileId {
        let peer = self.open_socket(*address.ip());
        self.socket(peer).local = address;
        self.socket(peer).peer = Some(id);
        self.socket(id).peer = Some(peer);
        peer
    }

    pub fn send(&mut self, id: FileId, bytes: &[u8]) -> Result<usize, Errno> {
        let socket = self.socket(id);
        let count = match socket.window_bytes - socket.unread_bytes {
            _ if socket.is_output_over => return Err(libc::EPIPE),
            0 => return Err(libc::EAGAIN),
            room => room.min(bytes.len()),
        };
        socket.unread_bytes += count;
        let cut = if self.dice.permille(self.noise.cuts) {
            self.dice.below(count)
        } else {
            0
        };
        for part in [&bytes[..cut], &bytes[cut..count]] {
            if !part.is_empty() {
                self.transmit(id, Packet::Bytes(part.to_vec()));
            }
        }
        Ok(count)
    }

    /// Returns no bytes at the end of the stream.
    pub(super) fn peek(&mut self, id: FileId, most: usize) -> Result<Vec<u8>, Errno> {
        let socket = self.socket(id);
        match socket.received.len() {
            0 if socket.is_reset => Err(libc::ECONNRESET),
            0 if !socket.is_input_over => Err(libc::EAGAIN),
            length => Ok(socket.received[..length.min(most)].to_vec()),
        }
    }

    pub fn receive(&mut self, id: FileId, most: usize) -> Result<Vec<u8>, Errno> {
        let bytes = self.peek(id, most)?;
        self.socket(id).received.drain(..bytes.len());
        let peer = self.socket(id).peer.ok_or(libc::ENOTCONN)?;
        let sender = self.socket(peer);
        let was_full = sender.unread_bytes == sender.window_bytes;
        sender.unread_bytes -= bytes.len();
        if was_full {
            self.notify(peer, WRITABLE);
        }
        Ok(bytes)
    }

    pub(super) fn shut_down(&mut self, id: FileId, how: i32) {
        self.socket(id).is_input_over |= how != libc::SHUT_WR;
        if how != libc::SHUT_RD && !std::mem::replace(&mut self.socket(id).is_output_over, true) {
            self.transmit(id, Packet::End);
        }
        for waiting in self.socket(id).backlog.take().unwrap_or_default() {
            self.close(waiting);
        }
        self.notify(id, READABLE | WRITABLE);
    }

    pub(super) fn disconnect(&mut self, id: FileId) {
        if !std::mem::take(&mut self.socket(id).received).is_empty() {
            self.transmit(id, Packet::Reset);
        }
        self.shut_down(id, libc::SHUT_RDWR);
    }

    fn transmit(&mut self, from: FileId, packet: Packet) {
        if let Some(to) = self.socket(from).peer {
            let due = self.next_arrival(from, to);
            self.schedule(due, Event::Arrive(to, packet));
        }
    }

    fn next_arrival(&mut self, from: FileId, to: FileId) -> Time {
        let is_of_client = [from, to]
            .iter()
            .any(|&it| *self.socket(it).local.ip() == CLIENTS);
        let delay = if is_of_client {
            CLIENT_DELAY
        } else {
            self.noise.delay
        };
        let is_late = self.dice.permille(self.noise.late_packets);
        let due = self.now()
            + delay
            + self.dice.time(if is_late {
                6 * MILLISECOND
            } else {
                100 * MICROSECOND
            });
        let receiver = self.socket(to);
        receiver.last_arrival = receiver.last_arrival.max(due);
        receiver.last_arrival
    }

    pub(super) fn arrive(&mut self, id: FileId, packet: Packet) {
        let socket = self.socket(id);
        match packet {
            Packet::Connection(new) => match &mut socket.backlog {
                Some(backlog) => backlog.push_back(new),
                None => self.close(new),
            },
            Packet::Bytes(_) if socket.is_input_over && socket.is_output_over => {
                self.transmit(id, Packet::Reset)
            }
            Packet::Bytes(bytes) => socket.received.extend_from_slice(&bytes),
            Packet::End => socket.is_input_over = true,
            Packet::Reset => {
                (socket.is_reset, socket.is_input_over, socket.is_output_over) = (true, true, true)
            }
        }
        self.notify(id, self.readiness(id) & !WRITABLE);
    }
}
