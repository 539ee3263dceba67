//! The epoll driver, which containers get by default.
//!
//! monoio has one too, but it reads each socket until the kernel refuses, which is a third system
//! call for every request. It also signals a core that is awake, and cannot yield for just one turn.

mod executor;
mod reactor;
mod socket;

pub(super) use executor::Executor;
pub(super) use socket::Socket;

#[cfg(test)]
mod tests;
