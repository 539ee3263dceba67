//! One connection, which sends its requests at a pace and records their replies.

use std::net::SocketAddrV4;
use std::ops::Range;

use crate::dice::Dice;
use crate::kernel::{FileId, Kernel, MICROSECOND, MILLISECOND, Time};
use crate::wire::{Reply, Request, abridged};

#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The most requests without a reply.
    pub depth: usize,
    /// The most requests in one write.
    pub burst: usize,
    /// The longest time between two writes.
    pub gap: Time,
    /// The further time after a request that gets no reply.
    pub noreply_pause: Time,
    /// Whether it stops reading now and then, behind a small window.
    pub dawdles: bool,
    /// Whether it closes once it has sent all.
    pub leaves: bool,
}

impl Pace {
    pub const ONE_BY_ONE: Self = Self {
        depth: 1,
        burst: 1,
        gap: 0,
        noreply_pause: 0,
        dawdles: false,
        leaves: false,
    };

    /// On a calm cluster, each request ends before the next one begins, even if it gets no reply.
    pub const APART: Self = Self {
        noreply_pause: 20 * MILLISECOND,
        ..Self::ONE_BY_ONE
    };

    pub fn any(dice: &mut Dice) -> Self {
        Self {
            depth: dice.pick(&[2, 4, 10, 50, 500, 500]),
            burst: dice.pick(&[1, 1, 3, 10, 200]),
            gap: dice.pick(&[50, 300, 1000, 3000]) * MICROSECOND,
            noreply_pause: 0,
            dawdles: dice.one_in(8),
            leaves: false,
        }
    }
}

#[derive(Clone)]
pub struct Client {
    pub pod: usize,
    pub requests: Vec<Request>,
    pub pace: Pace,
    pub sent_at: Vec<Time>,
    pub replies: Vec<Reply>,
    pub answered_at: Vec<Time>,
    socket: Option<FileId>,
    output: Vec<u8>,
    input: Vec<u8>,
    next_write: Time,
    next_read: Time,
}

impl Client {
    pub fn new(pod: usize, requests: Vec<Request>, pace: Pace) -> Self {
        let (sent_at, replies, answered_at, output, input) = Default::default();
        Self {
            pod,
            requests,
            pace,
            sent_at,
            replies,
            answered_at,
            socket: None,
            output,
            input,
            next_write: 0,
            next_read: 0,
        }
    }

    pub fn connect(&mut self, number: usize, server: SocketAddrV4, kernel: &mut Kernel) {
        self.socket = kernel
            .dial(
                number,
                server,
                if self.pace.dawdles { 8 << 10 } else { 1 << 20 },
            )
            .ok();
        kernel.wake_client_at(number, kernel.now());
    }

    pub fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    pub fn is_answered(&self) -> bool {
        self.replies.len() == self.requests.len()
    }

    /// Reads and writes what is due.
    pub fn step(&mut self, number: usize, kernel: &mut Kernel, dice: &mut Dice) {
        let (Some(socket), now) = (self.socket, kernel.now()) else {
            return;
        };
        let mut is_over = false;
        if now >= self.next_read {
            is_over = !self.read(socket, kernel);
            if self.pace.dawdles && dice.one_in(12) {
                self.next_read = now + dice.time(20 * MILLISECOND);
                kernel.wake_client_at(number, self.next_read);
            }
        }
        let (sent, allowed) = (
            self.sent_at.len(),
            self.requests
                .len()
                .min(self.replies.len() + self.pace.depth),
        );
        if now >= self.next_write && sent < allowed {
            for request in self.requests[sent..allowed]
                .iter()
                .take(1 + dice.below(self.pace.burst))
            {
                self.output.extend_from_slice(&request.bytes);
                self.sent_at.push(now);
            }
            self.next_write = now + dice.time(self.pace.gap);
            if self.requests[self.sent_at.len() - 1].replies == 0 {
                self.next_write += self.pace.noreply_pause;
            }
            kernel.wake_client_at(number, self.next_write);
        }
        self.output
            .drain(..kernel.send(socket, &self.output).unwrap_or(0));
        if is_over || self.is_answered() || self.pace.leaves && sent == self.requests.len() {
            kernel.close(socket);
            self.socket = None;
        }
    }

    /// Returns false at the end of the stream.
    fn read(&mut self, socket: FileId, kernel: &mut Kernel) -> bool {
        let is_open = loop {
            match kernel.receive(socket, usize::MAX) {
                Ok(bytes) if !bytes.is_empty() => self.input.extend(bytes),
                end => break end == Err(libc::EAGAIN),
            }
        };
        while self.replies.len() < self.sent_at.len()
            && let Some((reply, length)) =
                self.requests[self.replies.len()].parse_reply(&self.input)
        {
            self.input.drain(..length);
            self.replies.push(reply);
            self.answered_at.push(kernel.now());
        }
        is_open
    }

    /// The requests around one, with their times in microseconds and their replies.
    pub fn history(&self, around: usize) -> String {
        let shown: Range<usize> = around.saturating_sub(10)..self.sent_at.len().min(around + 5);
        let line = |at: usize| {
            let (sent, answered) = (
                self.sent_at[at] / MICROSECOND,
                self.answered_at.get(at).unwrap_or(&0) / MICROSECOND,
            );
            let reply = self
                .replies
                .get(at)
                .map_or("no reply".into(), |it| abridged(&it.to_string()));
            let mark = if at == around { '>' } else { ' ' };
            format!(
                "\n  {mark}{at:3} {sent}..{answered} {} => {reply}",
                self.requests[at]
            )
        };
        format!(
            "\nthrough pod {}, {:?}:{}",
            self.pod,
            self.pace,
            String::from_iter(shown.map(line))
        )
    }
}
