//! The system calls that wait, or whose results would differ from run to run. The real kernel makes all others.

use std::mem::offset_of;
use std::net::SocketAddrV4;

use super::files::{BROKEN, FileId, Kind, READABLE, WRITABLE, Watch};
use super::network::Errno;
use super::process::{Call, Process};
use super::{Effect, Event, Kernel, NodeId, SECOND, Sleep, ThreadId, Time, Waiter};

/// Simulated descriptors begin here, above all real ones.
const FIRST_DESCRIPTOR: usize = 100_000;

const PROCESS_ID: i64 = i32::MAX as i64;
const TWO_CPUS: u64 = 0b11;

const DONE: Result<Effect, Errno> = Ok(Effect::Return(0));

fn count(number: usize) -> Result<Effect, Errno> {
    Ok(Effect::Return(number as i64))
}

impl Kernel<'_> {
    pub(super) fn make_call(&mut self, thread: ThreadId, call: &Call) -> Effect {
        let effect = match self.file_of(self.threads[thread].node, call.args[0]) {
            // These have no arguments, so the first is left from an earlier call.
            Some(file)
                if ![libc::SYS_getpid, libc::SYS_gettid, libc::SYS_sched_yield]
                    .contains(&call.number) =>
            {
                self.call_on_file(thread, file, call)
            }
            _ => self.call_on_process(thread, call),
        };
        effect.unwrap_or_else(|errno| Effect::Return(-i64::from(errno)))
    }

    fn call_on_process(&mut self, thread: ThreadId, call: &Call) -> Result<Effect, Errno> {
        let (node, args) = (self.threads[thread].node, call.args);
        let (process, host) = (&self.nodes[node].process, self.nodes[node].address);
        let opened = match call.number {
            libc::SYS_socket => self.open_socket(host),
            libc::SYS_epoll_create1 => self.open(Kind::Epoll(Vec::new())),
            libc::SYS_timerfd_create => self.open(Kind::Timer(None)),
            libc::SYS_eventfd2 => self.open(Kind::Event(false)),
            libc::SYS_socketpair => return self.open_pair(node, args[3]),
            libc::SYS_futex => return self.futex(thread, args),
            libc::SYS_ppoll => return self.poll(node, args[0]),
            libc::SYS_clock_nanosleep => {
                let from = if args[1] as i32 == libc::TIMER_ABSTIME {
                    0
                } else {
                    self.now()
                };
                return self
                    .sleep(thread, None, Some(from + read_time(process, args[2])))
                    .or(DONE);
            }
            // `clock.c` answers for the other clocks.
            libc::SYS_clock_gettime => {
                let time = self.threads[thread].cpu_time;
                process.write(
                    args[1],
                    [time / SECOND, time % SECOND]
                        .map(u64::to_ne_bytes)
                        .as_flattened(),
                );
                return DONE;
            }
            libc::SYS_getrandom => {
                process.write(
                    args[0],
                    &Vec::from_iter((0..args[1]).map(|_| self.dice.below(256) as u8)),
                );
                return count(args[1] as usize);
            }
            libc::SYS_sched_getaffinity => {
                process.write(args[2], &TWO_CPUS.to_ne_bytes());
                return count(size_of_val(&TWO_CPUS));
            }
            libc::SYS_prlimit64 if args[1] == u64::from(libc::RLIMIT_NOFILE) && args[3] != 0 => {
                process.write(args[3], &[u8::MAX; size_of::<libc::rlimit64>()]);
                return DONE;
            }
            libc::SYS_write if args[0] <= 2 => {
                let text = process.read(args[1], args[2] as usize);
                self.nodes[node].log.extend_from_slice(&text);
                return count(text.len());
            }
            libc::SYS_openat | libc::SYS_statx
                if args[1] != 0 && matches!(&process.read(args[1], 5)[..], b"/proc" | b"/sys/") =>
            {
                return Err(libc::ENOENT);
            }
            // The C library then uses `clone`, which no container refuses.
            libc::SYS_clone3 => return Err(libc::ENOSYS),
            libc::SYS_getpid => return Ok(Effect::Return(PROCESS_ID)),
            libc::SYS_sched_yield => return DONE,
            _ => return Ok(Effect::Pass),
        };
        count(self.add_descriptor(node, opened))
    }

    fn call_on_file(
        &mut self,
        thread: ThreadId,
        file: FileId,
        call: &Call,
    ) -> Result<Effect, Errno> {
        let (node, args) = (self.threads[thread].node, call.args);
        match call.number {
            libc::SYS_close => {
                self.nodes[node].descriptors[args[0] as usize - FIRST_DESCRIPTOR] = None;
                self.close(file);
            }
            libc::SYS_fcntl if args[1] as i32 == libc::F_DUPFD_CLOEXEC => {
                self.files[file].descriptors += 1;
                return count(self.add_descriptor(node, file));
            }
            libc::SYS_fcntl | libc::SYS_setsockopt => {}
            libc::SYS_write if matches!(self.files[file].kind, Kind::Event(_)) => {
                self.files[file].kind = Kind::Event(true);
                self.notify(file, READABLE);
                return count(args[2] as usize);
            }
            libc::SYS_timerfd_settime => {
                let wait = read_time(
                    &self.nodes[node].process,
                    args[2] + offset_of!(libc::itimerspec, it_value) as u64,
                );
                self.files[file].kind = Kind::Timer((wait > 0).then_some(self.now() + wait));
                self.schedule(self.now() + wait, Event::Expire(file));
            }
            libc::SYS_epoll_ctl => self.control_epoll(node, file, args),
            libc::SYS_epoll_pwait => return self.wait_for_events(thread, file, args),
            _ => return self.call_on_socket(thread, file, call),
        }
        DONE
    }

    fn call_on_socket(
        &mut self,
        thread: ThreadId,
        id: FileId,
        call: &Call,
    ) -> Result<Effect, Errno> {
        let (node, args) = (self.threads[thread].node, call.args);
        let process = &self.nodes[node].process;
        match call.number {
            libc::SYS_bind => {
                let port = read_address(process, args[1]).port();
                self.socket(id).local.set_port(port);
            }
            libc::SYS_listen => self.socket(id).backlog = Some(Default::default()),
            libc::SYS_connect => drop(self.connect(id, read_address(process, args[1]))?),
            libc::SYS_accept4 => {
                let backlog = self.socket(id).backlog.as_mut().ok_or(libc::EINVAL)?;
                let accepted = backlog.pop_front().ok_or(libc::EAGAIN)?;
                let peer = self.socket(accepted).peer;
                self.write_address(node, peer, args)?;
                return count(self.add_descriptor(node, accepted));
            }
            libc::SYS_getsockname => self.write_address(node, Some(id), args)?,
            libc::SYS_getpeername => {
                let peer = self.socket(id).peer;
                self.write_address(node, peer, args)?;
            }
            libc::SYS_getsockopt => {
                process.write(args[3], &vec![0; process.read_u32(args[4]) as usize])
            }
            libc::SYS_ioctl if args[1] as libc::Ioctl == libc::FIONBIO => {
                self.socket(id).is_blocking = false
            }
            libc::SYS_ioctl if args[1] as libc::Ioctl == libc::TIOCOUTQ => {
                let unread = self.socket(id).unread_bytes as u32;
                self.nodes[node]
                    .process
                    .write(args[2], &unread.to_ne_bytes());
            }
            libc::SYS_shutdown => self.shut_down(id, args[1] as i32),
            libc::SYS_sendto => {
                return count(self.send(id, &process.read(args[1], args[2] as usize))?);
            }
            libc::SYS_writev => {
                let parts = (0..args[2])
                    .map(|at| process.read_words(args[1] + at * size_of::<libc::iovec>() as u64));
                let parts = Vec::from_iter(
                    parts.map(|[address, length]| process.read(address, length as usize)),
                );
                return count(self.send(id, &parts.concat())?);
            }
            libc::SYS_recvfrom => return self.receive_into(thread, id, args),
            _ => panic!("the simulated kernel lacks {call:?}"),
        }
        DONE
    }

    fn file_of(&self, node: NodeId, descriptor: u64) -> Option<FileId> {
        *self.nodes[node]
            .descriptors
            .get((descriptor as usize).checked_sub(FIRST_DESCRIPTOR)?)?
    }

    fn add_descriptor(&mut self, node: NodeId, file: FileId) -> usize {
        self.nodes[node].descriptors.push(Some(file));
        FIRST_DESCRIPTOR + self.nodes[node].descriptors.len() - 1
    }

    /// A node's only blocking sockets, which carry its signals.
    fn open_pair(&mut self, node: NodeId, result: u64) -> Result<Effect, Errno> {
        let one = self.open_socket(self.nodes[node].address);
        let address = self.socket(one).local;
        let descriptors = [one, self.open_peer(one, address)].map(|socket| {
            self.socket(socket).is_blocking = true;
            (self.add_descriptor(node, socket) as u32).to_ne_bytes()
        });
        self.nodes[node]
            .process
            .write(result, descriptors.as_flattened());
        DONE
    }

    fn receive_into(
        &mut self,
        thread: ThreadId,
        id: FileId,
        args: [u64; 6],
    ) -> Result<Effect, Errno> {
        let (most, flags) = (args[2] as usize, args[3] as i32);
        let received = if flags & libc::MSG_PEEK == 0 {
            self.receive(id, most)
        } else {
            self.peek(id, most)
        };
        if received == Err(libc::EAGAIN)
            && self.socket(id).is_blocking
            && flags & libc::MSG_DONTWAIT == 0
        {
            self.files[id].waiter = Some(Waiter::Thread(thread));
            return Ok(Effect::Block);
        }
        let bytes = received?;
        self.nodes[self.threads[thread].node]
            .process
            .write(args[1], &bytes);
        count(bytes.len())
    }

    fn write_address(
        &mut self,
        node: NodeId,
        socket: Option<FileId>,
        args: [u64; 6],
    ) -> Result<(), Errno> {
        let address = self.socket(socket.ok_or(libc::ENOTCONN)?).local;
        let family = (libc::AF_INET as u16).to_ne_bytes();
        let bytes = [
            &family[..],
            &address.port().to_be_bytes(),
            &address.ip().octets(),
            &[0; 8],
        ]
        .concat();
        self.nodes[node].process.write(args[1], &bytes);
        self.nodes[node]
            .process
            .write(args[2], &(bytes.len() as u32).to_ne_bytes());
        Ok(())
    }

    /// Nodes poll one descriptor, and never wait in it.
    fn poll(&mut self, node: NodeId, entry: u64) -> Result<Effect, Errno> {
        let process = &self.nodes[node].process;
        let Some(file) = self.file_of(node, process.read_u32(entry).into()) else {
            return Ok(Effect::Pass);
        };
        let wanted = process.read_u32(entry + offset_of!(libc::pollfd, events) as u64);
        let events = (self.readiness(file) & (wanted | BROKEN)) as u16;
        process.write(
            entry + offset_of!(libc::pollfd, revents) as u64,
            &events.to_ne_bytes(),
        );
        count((events != 0).into())
    }

    fn control_epoll(
        &mut self,
        node: NodeId,
        epoll: FileId,
        [_, operation, descriptor, event, ..]: [u64; 6],
    ) {
        let file = self
            .file_of(node, descriptor)
            .expect("only simulated files are watched");
        self.files[file]
            .watches
            .retain(|it| (it.epoll, it.descriptor) != (epoll, descriptor));
        if operation as i32 != libc::EPOLL_CTL_DEL {
            let process = &self.nodes[node].process;
            let [token] = process.read_words(event + offset_of!(libc::epoll_event, u64) as u64);
            let events = process.read_u32(event);
            self.files[file].watches.push(Watch {
                epoll,
                file,
                descriptor,
                events,
                token,
            });
            self.notify(file, READABLE | WRITABLE);
        }
    }

    fn wait_for_events(
        &mut self,
        thread: ThreadId,
        epoll: FileId,
        [_, result, most, timeout, ..]: [u64; 6],
    ) -> Result<Effect, Errno> {
        let ready = self.take_events(epoll);
        assert!(ready.len() as u64 <= most && timeout as i32 <= 0);
        let blocks = ready.is_empty() && timeout as i32 != 0;
        self.files[epoll].waiter = blocks.then_some(Waiter::Thread(thread));
        if blocks {
            return Ok(Effect::Block);
        }
        let mut bytes = vec![0; ready.len() * size_of::<libc::epoll_event>()];
        for (entry, (events, token)) in bytes.chunks_mut(size_of::<libc::epoll_event>()).zip(&ready)
        {
            entry[..4].copy_from_slice(&events.to_ne_bytes());
            entry[offset_of!(libc::epoll_event, u64)..].copy_from_slice(&token.to_ne_bytes());
        }
        self.nodes[self.threads[thread].node]
            .process
            .write(result, &bytes);
        count(ready.len())
    }

    fn futex(
        &mut self,
        thread: ThreadId,
        [address, operation, value, timeout, ..]: [u64; 6],
    ) -> Result<Effect, Errno> {
        let node = self.threads[thread].node;
        let from = match operation as i32 & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE => {
                return count(self.wake_futex(node, Some(address), value as u32 as usize));
            }
            libc::FUTEX_WAIT => self.now(),
            libc::FUTEX_WAIT_BITSET => 0,
            other => panic!("the simulated kernel lacks the futex operation {other}"),
        };
        let process = &self.nodes[node].process;
        if self.threads[thread].sleep.is_none() && process.read_u32(address) != value as u32 {
            return Err(libc::EAGAIN);
        }
        self.sleep(
            thread,
            Some(address),
            (timeout != 0).then(|| from + read_time(process, timeout)),
        )
    }

    fn sleep(
        &mut self,
        thread: ThreadId,
        futex: Option<u64>,
        until: Option<Time>,
    ) -> Result<Effect, Errno> {
        let sleep = self.threads[thread].sleep.take().unwrap_or_else(|| {
            if let Some(due) = until {
                self.schedule(due, Event::Wake(Waiter::Thread(thread)));
            }
            Sleep {
                futex,
                until,
                is_woken: false,
            }
        });
        if sleep.is_woken {
            return DONE;
        }
        if sleep.until.is_some_and(|due| due <= self.now()) {
            return Err(libc::ETIMEDOUT);
        }
        self.threads[thread].sleep = Some(sleep);
        Ok(Effect::Block)
    }
}

fn read_time(process: &Process, address: u64) -> Time {
    let [seconds, nanoseconds] = process.read_words(address);
    seconds * SECOND + nanoseconds
}

fn read_address(process: &Process, address: u64) -> SocketAddrV4 {
    let bytes = process.read(address, 8);
    SocketAddrV4::new(
        [bytes[4], bytes[5], bytes[6], bytes[7]].into(),
        u16::from_be_bytes([bytes[2], bytes[3]]),
    )
}
