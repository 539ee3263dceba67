//! The I/O drivers that a core may run on. The runtime chooses one when the core starts, and the node
//! reports it in its log and in a metric.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DriverKind {
    /// io_uring with `SINGLE_ISSUER | DEFER_TASKRUN` (Linux 6.1): the least CPU per request.
    IoUringTuned,
    /// io_uring with default flags.
    IoUring,
    /// epoll: where io_uring is refused, as newer container runtimes do.
    Epoll,
    /// glommio's io_uring, if that runtime is compiled in.
    GlommioIoUring,
}

impl DriverKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::IoUringTuned => "io_uring_tuned",
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
            Self::GlommioIoUring => "glommio_io_uring",
        }
    }
}

/// Which driver a core got, and why no better one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DriverReport {
    pub kind: DriverKind,
    /// Why each better driver was refused, such as `io_uring refused: Operation not permitted (os
    /// error 1)`. `None` for the best one, and for one that the settings ask for.
    pub fallback_reason: Option<String>,
}

/// The driver that the settings ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverChoice {
    /// The best one that this machine grants.
    #[default]
    Auto,
    /// io_uring: a core that does not get it fails to start.
    IoUring,
    /// epoll, even where io_uring is granted.
    Epoll,
}
