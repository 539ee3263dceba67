//! Interns the origins of a shard's items as one-byte numbers.
//!
//! An origin takes four bytes, but a shard sees few different ones: one for each start of each
//! node. A number is free again when its last item has gone. If an origin gets no number, its
//! item stores all four bytes ([`super::block`]). Numbers never leave the shard.

use crate::clock::Origin;

const NUMBERS: usize = 1 << u8::BITS;
/// How many slots an origin probes for a number.
const PROBES_MAX: u8 = 8;

/// Stands for an origin from [`Origins::acquire`] until [`Origins::release`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct OriginNumber(pub(super) u8);

/// For each number its origin, and how many items use it.
pub(super) struct Origins([(Origin, u32); NUMBERS]);

impl Default for Origins {
    fn default() -> Self {
        Self([(Origin(0), 0); NUMBERS])
    }
}

impl Origins {
    /// Acquires a number for one more item. An origin may end up with several, which is harmless.
    #[inline]
    pub(super) fn acquire(&mut self, origin: Origin) -> Option<OriginNumber> {
        let first = (origin.0.wrapping_mul(0x9E37_79B9) >> 24) as u8;
        for probe in 0..PROBES_MAX {
            let number = first.wrapping_add(probe);
            let (holder, users) = &mut self.0[usize::from(number)];
            if *holder == origin || *users == 0 {
                *holder = origin;
                *users += 1;
                return Some(OriginNumber(number));
            }
        }
        None
    }

    #[inline]
    pub(super) fn release(&mut self, number: OriginNumber) {
        self.0[usize::from(number.0)].1 -= 1;
    }

    #[inline]
    pub(super) fn get(&self, number: OriginNumber) -> Origin {
        self.0[usize::from(number.0)].0
    }
}
