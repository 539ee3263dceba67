//! How soon the kernel sends a lost packet again, and how often it has.

use std::os::fd::AsRawFd;
use std::time::Duration;

use super::Aborter;

/// From linux/tcp.h, since Linux 6.15.
const TCP_RTO_MIN_US: libc::c_int = 45;
/// Places in `tcp_info`, in words. The second counts the packets that came after a gap, since Linux 5.4, and
/// libc's struct ends before it.
const TOTAL_RETRANS: usize = 25;
const RCV_OOOPACK: usize = 56;
const _: () =
    assert!(std::mem::offset_of!(libc::tcp_info, tcpi_total_retrans) == 4 * TOTAL_RETRANS);
/// The kernel refuses less than two of its ticks, which are 10 ms long at most.
const RTO_MIN_OF_ANY_KERNEL: Duration = Duration::from_millis(20);

impl Aborter {
    /// Lowers the shortest retransmission timeout from Linux's 200 ms. Returns false if the kernel cannot.
    pub fn set_rto_min(&self, timeout: Duration) -> bool {
        let set = |timeout: Duration| {
            let micros = libc::c_int::try_from(timeout.as_micros()).unwrap_or(libc::c_int::MAX);
            self.set_option(libc::SOL_TCP, TCP_RTO_MIN_US, micros)
        };
        set(timeout).is_ok() || set(timeout.max(RTO_MIN_OF_ANY_KERNEL)).is_ok()
    }

    /// How many packets this end has sent again. `None` once the socket is closed.
    pub fn retransmissions(&self) -> Option<u32> {
        Some(self.tcp_info()?[TOTAL_RETRANS])
    }

    /// A number that grows when packets are lost in either direction.
    pub fn losses(&self) -> Option<u32> {
        let info = self.tcp_info()?;
        Some(info[TOTAL_RETRANS].wrapping_add(info[RCV_OOOPACK]))
    }

    /// The words of `tcp_info`. Those that an older kernel lacks are 0.
    fn tcp_info(&self) -> Option<[u32; RCV_OOOPACK + 1]> {
        let mut info = [0; RCV_OOOPACK + 1];
        let mut length = size_of_val(&info) as libc::socklen_t;
        let read = self.with_socket(|socket| {
            let (fd, room) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
            // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes to `info`.
            Ok(unsafe {
                libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, room, &raw mut length)
            })
        });
        matches!(read, Ok(0)).then_some(info)
    }
}
