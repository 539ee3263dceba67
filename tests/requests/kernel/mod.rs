//! A simulated kernel under real nodes: their threads' turns, clocks, randomness and network.
//!
//! Every thread of every node stands still in a system call, except the one that this module has answered last. So one
//! thread runs at a time, and the seed decides which.

mod calls;
mod clock;
mod files;
mod network;
mod process;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::Ipv4Addr;
use std::process::{Command, ExitStatus, Stdio};

pub use self::clock::{Clock, MICROSECOND, MILLISECOND, SECOND, Time};
use self::files::File;
pub use self::files::FileId;
use self::network::Packet;
use self::process::{Call, Process};
use crate::dice::Dice;

pub type NodeId = usize;
type ThreadId = usize;

/// Nodes subtract durations from their clocks, so those do not begin at 0.
const BOOTED: Time = 1_000 * SECOND;

/// How irregular the machines and the network are. Shares are in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub struct Noise {
    /// One way between two nodes.
    pub delay: Time,
    /// The share of the packets that take some milliseconds more, like those that are sent again.
    pub late_packets: usize,
    /// The share of the writes that arrive in two parts.
    pub cuts: usize,
    /// The share of the system calls at which a thread loses its CPU.
    pub preemptions: usize,
    /// The share of the system calls after which [the clock stalls](Clock::stall_after).
    pub stalls: usize,
}

enum Event {
    Wake(Waiter),
    Arrive(FileId, Packet),
    Expire(FileId),
}

#[derive(Clone, Copy)]
enum Waiter {
    Thread(ThreadId),
    Client(usize),
}

pub struct Node {
    process: Process,
    address: Ipv4Addr,
    descriptors: Vec<Option<FileId>>,
    is_frozen: bool,
    pub log: Vec<u8>,
    pub exit: Option<ExitStatus>,
}

struct Thread {
    node: NodeId,
    /// `None` once it has ended.
    call: Option<Call>,
    /// Set while that call is a sleep, or a wait on a futex.
    sleep: Option<Sleep>,
    preempted_until: Time,
    cpu_time: Time,
}

struct Sleep {
    futex: Option<u64>,
    until: Option<Time>,
    is_woken: bool,
}

/// What becomes of a system call.
enum Effect {
    Return(i64),
    /// The real kernel makes it.
    Pass,
    /// It is tried again when its thread is woken.
    Block,
}

pub struct Kernel<'a> {
    pub noise: Noise,
    pub nodes: Vec<Node>,
    clock: &'a Clock,
    dice: Dice,
    threads: Vec<Thread>,
    files: Vec<File>,
    events: BTreeMap<(Time, u64), Event>,
    scheduled: u64,
    trace: DefaultHasher,
}

impl<'a> Kernel<'a> {
    pub fn new(clock: &'a Clock, dice: Dice) -> Self {
        clock.set(BOOTED);
        clock.stall_after(0);
        Self {
            noise: Noise::default(),
            nodes: Vec::new(),
            clock,
            dice,
            threads: Vec::new(),
            files: Vec::new(),
            events: BTreeMap::new(),
            scheduled: 0,
            trace: DefaultHasher::new(),
        }
    }

    pub fn now(&self) -> Time {
        self.clock.now()
    }

    /// A hash of all simulated calls so far, with their times and results.
    pub fn trace(&self) -> u64 {
        self.trace.finish()
    }

    pub fn start(&mut self, command: &mut Command, address: Ipv4Addr) -> NodeId {
        let process = Process::spawn(command.envs(self.clock.variables()).stdin(Stdio::null()));
        let (node, call) = (self.nodes.len(), process.next_call());
        self.nodes.push(Node {
            process,
            address,
            descriptors: Vec::new(),
            is_frozen: false,
            log: Vec::new(),
            exit: None,
        });
        self.add_thread(node, call);
        node
    }

    pub fn kill(&mut self, node: NodeId) {
        self.nodes[node].exit = Some(self.nodes[node].process.kill());
        for thread in self.threads_of(node) {
            self.threads[thread].call = None;
        }
        for file in std::mem::take(&mut self.nodes[node].descriptors)
            .into_iter()
            .flatten()
        {
            self.close(file);
        }
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self, node: NodeId) {
        let (main, process) = (self.threads_of(node)[0], &self.nodes[node].process);
        let thread = &mut self.threads[main];
        process.terminate(&thread.call.unwrap());
        (thread.call, thread.sleep) = (process.next_call(), None);
        self.wake(Waiter::Thread(main));
    }

    pub fn set_frozen(&mut self, node: NodeId, is_frozen: bool) {
        self.nodes[node].is_frozen = is_frozen;
        for thread in self.threads_of(node) {
            self.wake(Waiter::Thread(thread));
        }
    }

    /// Runs the nodes until a client is woken, and returns its number. `None` at the deadline.
    pub fn run(&mut self, deadline: Time) -> Option<usize> {
        while let Some(next) = self
            .events
            .first_entry()
            .filter(|it| it.key().0 <= deadline)
        {
            let ((due, _), event) = next.remove_entry();
            self.clock.set(due.max(self.now()));
            match event {
                Event::Wake(Waiter::Client(client)) => return Some(client),
                Event::Wake(Waiter::Thread(thread)) => self.run_thread(thread),
                Event::Arrive(socket, packet) => self.arrive(socket, packet),
                Event::Expire(timer) => self.expire(timer),
            }
        }
        self.clock.set(deadline.max(self.now()));
        None
    }

    pub fn wake_client_at(&mut self, client: usize, due: Time) {
        self.schedule(due, Event::Wake(Waiter::Client(client)));
    }

    fn schedule(&mut self, due: Time, event: Event) {
        self.scheduled += 1;
        self.events.insert((due, self.scheduled), event);
    }

    fn wake(&mut self, waiter: Waiter) {
        let due = self.now() + self.dice.time(40 * MICROSECOND);
        self.schedule(due, Event::Wake(waiter));
    }

    fn add_thread(&mut self, node: NodeId, call: Option<Call>) {
        self.threads.push(Thread {
            node,
            call,
            sleep: None,
            preempted_until: 0,
            cpu_time: 0,
        });
        self.wake(Waiter::Thread(self.threads.len() - 1));
    }

    fn threads_of(&self, node: NodeId) -> Vec<ThreadId> {
        (0..self.threads.len())
            .filter(|&it| self.threads[it].node == node)
            .collect()
    }

    /// Answers a thread's calls until one blocks, or it loses its CPU.
    fn run_thread(&mut self, id: ThreadId) {
        let node = self.threads[id].node;
        while let Some(call) = self.threads[id].call
            && !self.nodes[node].is_frozen
            && self.threads[id].preempted_until <= self.now()
        {
            let began = self.now();
            let result = match self.make_call(id, &call) {
                Effect::Block => return,
                Effect::Pass => None,
                Effect::Return(result) => Some(result),
            };
            // The real calls depend on the machine's libraries, so they take no time and no dice.
            if result.is_some() {
                (id, began, call.number, result).hash(&mut self.trace);
                self.clock.set(began + MICROSECOND);
                let stalls = self.dice.permille(self.noise.stalls);
                self.clock.stall_after(if stalls {
                    1 + self.dice.below(24) as u64
                } else {
                    0
                });
            }
            self.nodes[node].process.answer(&call, result);
            self.await_next_call(id, &call);
            self.threads[id].cpu_time += self.now() - began;
            if result.is_some() {
                self.preempt(id);
            }
        }
    }

    fn preempt(&mut self, id: ThreadId) {
        let longest = match self.threads[id].call {
            _ if self.dice.permille(self.noise.preemptions) => 2 * MILLISECOND,
            // A thread that polls would never let another run.
            Some(call) if [libc::SYS_epoll_pwait, libc::SYS_sched_yield].contains(&call.number) => {
                10 * MICROSECOND
            }
            _ => return,
        };
        let due = self.now() + 1 + self.dice.time(longest);
        self.threads[id].preempted_until = due;
        self.schedule(due, Event::Wake(Waiter::Thread(id)));
    }

    fn await_next_call(&mut self, id: ThreadId, answered: &Call) {
        let node = self.threads[id].node;
        let process = &self.nodes[node].process;
        if answered.number == libc::SYS_exit {
            process.wait_for_thread(answered);
            self.threads[id].call = None;
            // The real kernel has woken whoever joins it. The others allow for waking in vain.
            self.wake_futex(node, None, usize::MAX);
            return;
        }
        let mut next = process.next_call();
        if answered.number == libc::SYS_clone {
            let mut of_child = process.next_call();
            if of_child.is_some_and(|it| it.thread_id == answered.thread_id) {
                std::mem::swap(&mut next, &mut of_child);
            }
            self.add_thread(node, of_child);
        }
        self.threads[id].call = next;
        match next {
            Some(next) => assert_eq!(next.thread_id, answered.thread_id, "two threads run"),
            None => self.kill(node),
        }
    }

    /// Wakes up to `count` threads that wait on a futex, or with `None` on any.
    fn wake_futex(&mut self, node: NodeId, futex: Option<u64>, count: usize) -> usize {
        let mut woken = 0;
        for id in self.threads_of(node) {
            if let Some(sleep) = &mut self.threads[id].sleep
                && sleep.futex.is_some_and(|it| it == futex.unwrap_or(it))
                && woken < count
                && !std::mem::replace(&mut sleep.is_woken, true)
            {
                woken += 1;
                self.wake(Waiter::Thread(id));
            }
        }
        woken
    }
}
