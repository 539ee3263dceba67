//! What an allocation really costs.
//!
//! The byte limit must reflect real memory use, so allocations are charged as glibc's malloc lays
//! them out: the request plus an 8-byte header, rounded up to 16, and at least 32. Other allocators
//! differ by only a few bytes. Large values are charged as the node's [allocator](super::allocator)
//! rounds them.

use super::allocator::large_charge;

/// The memory malloc uses for a request of `size` bytes; 0 for an empty request.
#[inline]
pub(super) const fn malloc_charge(size: usize) -> usize {
    if size == 0 {
        return 0;
    }
    let chunk = size.saturating_add(8 + 15) & !15;
    if chunk < 32 { 32 } else { chunk }
}

/// The memory used by an `Arc<[u8]>` of `len` bytes, including its two reference counts.
#[inline]
pub(super) fn shared_charge(len: usize) -> usize {
    let size = len.saturating_add(16 + 7) & !7;
    large_charge(size).unwrap_or(malloc_charge(size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_follow_the_chunk_sizes_of_glibc() {
        for (size, charge) in [
            (0, 0),
            (1, 32),
            (24, 32),
            (25, 48),
            (40, 48),
            (41, 64),
            (104, 112),
        ] {
            assert_eq!(malloc_charge(size), charge, "{size} bytes");
        }
    }

    #[test]
    fn absurd_sizes_do_not_overflow() {
        assert!(malloc_charge(usize::MAX) > usize::MAX / 2);
        assert!(shared_charge(usize::MAX) > usize::MAX / 2);
    }
}
