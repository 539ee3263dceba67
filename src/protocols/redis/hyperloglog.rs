//! HyperLogLogs as Redis stores them, so that both count alike and each can use the other's.
//!
//! ```text
//! header   "HYLL", 0 for dense or 1 for sparse, three unused bytes, a cached count u64
//! dense    16,384 registers of six bits, from the lowest bit of each byte on
//! sparse   runs of registers:  00nnnnnn            n + 1 zeros
//!                              01nnnnnn nnnnnnnn   n + 1 zeros
//!                              1vvvvvnn            n + 1 times v + 1
//! ```
//!
//! A read stores nothing here, so the cached count is never used, and every write marks it as outdated.
//! The estimate is the one of Ertl's "New cardinality estimation algorithms for HyperLogLog sketches".

use std::borrow::Cow;
use std::f64::consts::LOG2_E;
use std::ops::Range;

/// So many bits of a hash choose the register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest rank: that of a hash whose other bits are all zero.
const RANK_MAX: usize = (u64::BITS - INDEX_BITS) as usize + 1;

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
/// The highest bit of the cached count.
const OUTDATED: u8 = 0x80;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
/// Redis's default for `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;

/// More elements are added faster by decoding all registers than by a walk for each.
const SPARSE_EDITS_MAX: usize = 8;

/// How many bytes of a sparse value are passed over at once.
const STRIDE: usize = 16;

/// A sparse value whose registers are all zero.
pub const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";

/// Why a string cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// It has another header, or the wrong size for a dense one.
    Foreign,
    /// Its runs do not add up to all registers.
    Corrupt,
}

/// Counts distinct elements, with a standard error of 0.81%.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HyperLogLog {
    /// For each index, the highest rank among the hashes that have it.
    registers: Vec<u8>,
}

impl Default for HyperLogLog {
    fn default() -> Self {
        let registers = vec![0; REGISTERS];
        Self { registers }
    }
}

impl HyperLogLog {
    /// Reads a stored value. That takes no longer for a huge one.
    ///
    /// # Errors
    ///
    /// If it is malformed.
    pub fn parse(value: &[u8]) -> Result<Self, Malformed> {
        let mut parsed = Self::default();
        match encoding_of(value)? {
            (DENSE, body) => {
                let groups = parsed.registers.as_chunks_mut().0.iter_mut();
                (groups.zip(body.as_chunks().0)).for_each(|(four, bytes)| *four = unpack(*bytes));
            }
            (_, body) => for_each_run(body, 0..REGISTERS, |_, registers, rank| {
                if rank > 0 {
                    parsed.registers[registers].fill(rank);
                }
            })?,
        }
        Ok(parsed)
    }

    /// Adds elements to a stored value. Returns the new one, if that has changed a register.
    ///
    /// # Errors
    ///
    /// If the value is malformed.
    pub fn add_to<'e>(
        value: &[u8],
        elements: impl Iterator<Item = &'e [u8]> + Clone,
    ) -> Result<Option<Vec<u8>>, Malformed> {
        let (encoding, body) = encoding_of(value)?;
        let mut body = Cow::Borrowed(body);
        let mut is_edited =
            encoding == DENSE || (1..=SPARSE_EDITS_MAX).contains(&elements.clone().count());
        let mut places = elements.clone().map(place_of);
        while is_edited && let Some(place) = places.next() {
            match encoding {
                DENSE => raise_dense(&mut body, place),
                _ => is_edited = raise_sparse(&mut body, place)?,
            }
        }
        if is_edited {
            return Ok(matches!(body, Cow::Owned(_)).then(|| [&header(encoding), &*body].concat()));
        }
        let mut counter = Self::parse(value)?;
        let is_changed = elements.fold(false, |is, element| counter.add(element) | is);
        Ok(is_changed.then(|| counter.encode()))
    }

    /// [`HyperLogLog::count`] of a stored value.
    ///
    /// # Errors
    ///
    /// If it is malformed.
    pub fn count_of(value: &[u8]) -> Result<i64, Malformed> {
        let mut by_rank = [0; 64];
        match encoding_of(value)? {
            (DENSE, body) => {
                for bytes in body.as_chunks().0 {
                    for rank in unpack(*bytes) {
                        by_rank[usize::from(rank)] += 1;
                    }
                }
            }
            (_, body) => for_each_run(body, 0..REGISTERS, |_, registers, rank| {
                by_rank[usize::from(rank)] += registers.len() as u32
            })?,
        }
        Ok(Self::estimate(&by_rank))
    }

    /// Returns whether that has changed a register.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = place_of(element);
        let before = self.registers[index];
        self.registers[index] = before.max(rank);
        rank > before
    }

    /// Adds the elements of another.
    pub fn merge(&mut self, other: &Self) {
        let pairs = self.registers.iter_mut().zip(&other.registers);
        pairs.for_each(|(own, other)| *own = (*own).max(*other));
    }

    /// The estimated number of elements.
    pub fn count(&self) -> i64 {
        // Six bits can hold more than any rank. Such registers count for nothing.
        let mut by_rank = [0_u32; 64];
        (self.registers.iter()).for_each(|&rank| by_rank[usize::from(rank) % 64] += 1);
        Self::estimate(&by_rank)
    }

    fn estimate(by_rank: &[u32; 64]) -> i64 {
        let all = REGISTERS as f64;
        let top = all * tau((all - f64::from(by_rank[RANK_MAX])) / all);
        let middle = by_rank[1..RANK_MAX].iter().rev();
        let sum = middle.fold(top, |sum, &count| (sum + f64::from(count)) * 0.5);
        let sum = sum + all * sigma(f64::from(by_rank[0]) / all);
        (LOG2_E / 2.0 * all * all / sum).round() as i64
    }

    /// The value to store: sparse while that is short.
    pub fn encode(&self) -> Vec<u8> {
        self.sparse().unwrap_or_else(|| {
            let mut out = header(DENSE);
            out.reserve_exact(DENSE_BYTES);
            for four in self.registers.as_chunks::<4>().0 {
                out.extend(pack(*four));
            }
            out
        })
    }

    fn sparse(&self) -> Option<Vec<u8>> {
        let mut out = header(SPARSE);
        for run in self.registers.chunk_by(u8::eq) {
            push_run(&mut out, run[0], run.len())?;
            (out.len() <= SPARSE_BYTES_MAX).then_some(())?;
        }
        Some(out)
    }
}

/// Appends a run of equal registers; `None` if their rank needs the dense form.
fn push_run(out: &mut Vec<u8>, rank: u8, length: usize) -> Option<()> {
    match (rank, length) {
        (0, 1..=64) => out.push(length as u8 - 1),
        (0, 65..) => out.extend((0x4000 | (length - 1) as u16).to_be_bytes()),
        (..=SPARSE_RANK_MAX, _) => {
            let parts = (0..length).step_by(4).map(|at| (length - at).min(4) as u8);
            out.extend(parts.map(|part| 0x80 | (rank - 1) << 2 | (part - 1)));
        }
        _ => return None,
    }
    Some(())
}

/// How many registers these bytes have, if each is a run of its own. They are summed all at once.
#[inline]
fn registers_in(bytes: &[u8; STRIDE]) -> Option<usize> {
    let has_long_run = bytes.iter().fold(false, |has, byte| has | (byte >> 6 == 1));
    let lengths = bytes.map(|byte| byte & if byte < 0x80 { 0x3f } else { 3 });
    (!has_long_run).then(|| STRIDE + lengths.iter().map(|&it| u32::from(it)).sum::<u32>() as usize)
}

/// Checks a sparse body, and visits the runs that have `wanted` registers: each with its bytes, its
/// registers and their rank.
#[inline(always)]
fn for_each_run(
    body: &[u8],
    wanted: Range<usize>,
    mut visit: impl FnMut(Range<usize>, Range<usize>, u8),
) -> Result<(), Malformed> {
    let is_wanted = |first: usize, count: usize| first < wanted.end && first + count > wanted.start;
    let (mut at, mut filled) = (0, 0);
    while let Some(&byte) = body.get(at) {
        if at % STRIDE == 0
            && filled < REGISTERS
            && !wanted.contains(&filled)
            && let Some(count) = body[at..].first_chunk().and_then(registers_in)
            && !is_wanted(filled, count)
        {
            (at, filled) = (at + STRIDE, filled + count);
            continue;
        }
        let low = usize::from(byte & 0x3f);
        let (bytes, rank, more) = match byte >> 6 {
            0 => (1, 0, low),
            1 => (
                2,
                0,
                low << 8 | usize::from(*body.get(at + 1).ok_or(Malformed::Corrupt)?),
            ),
            _ => (1, (byte >> 2 & 0x1f) + 1, low % 4),
        };
        if filled + more >= REGISTERS {
            return Err(Malformed::Corrupt);
        }
        if is_wanted(filled, more + 1) {
            visit(at..at + bytes, filled..filled + more + 1, rank);
        }
        (at, filled) = (at + bytes, filled + more + 1);
    }
    (filled == REGISTERS)
        .then_some(())
        .ok_or(Malformed::Corrupt)
}

/// Raises a register of a sparse body. Returns whether that can stay sparse.
fn raise_sparse(body: &mut Cow<'_, [u8]>, (index, rank): (usize, u8)) -> Result<bool, Malformed> {
    // The runs of the register and of its neighbours, with which it may merge.
    let (mut runs, mut replaced, mut is_raised) = (Vec::new(), body.len()..0, false);
    for_each_run(
        body,
        index.saturating_sub(1)..index + 2,
        |bytes, registers, old| {
            replaced = replaced.start.min(bytes.start)..bytes.end;
            if registers.contains(&index) {
                is_raised = rank > old;
                runs.extend([
                    (old, index - registers.start),
                    (rank, 1),
                    (old, registers.end - index - 1),
                ]);
            } else {
                runs.push((old, registers.len()));
            }
        },
    )?;
    if !is_raised {
        return Ok(true);
    }
    runs.retain(|&(_, length)| length > 0);
    let (mut merged, mut new) = (runs.chunk_by(|one, next| one.0 == next.0), Vec::new());
    let fits =
        merged.all(|run| push_run(&mut new, run[0].0, run.iter().map(|it| it.1).sum()).is_some());
    *body = [&body[..replaced.start], &new, &body[replaced.end..]]
        .concat()
        .into();
    Ok(fits && HEADER_BYTES + body.len() <= SPARSE_BYTES_MAX)
}

/// Raises a register of a dense body.
fn raise_dense(body: &mut Cow<'_, [u8]>, (index, rank): (usize, u8)) {
    let mut four = unpack(body.as_chunks().0[index / 4]);
    if rank > four[index % 4] {
        four[index % 4] = rank;
        body.to_mut().as_chunks_mut().0[index / 4] = pack(four);
    }
}

fn header(encoding: u8) -> Vec<u8> {
    [MAGIC, &[encoding], &[0; 10], &[OUTDATED]].concat()
}

/// The encoding of a value, and what follows its header.
fn encoding_of(value: &[u8]) -> Result<(u8, &[u8]), Malformed> {
    let parts = value.split_at_checked(HEADER_BYTES);
    let (header, body) = parts.ok_or(Malformed::Foreign)?;
    match header.strip_prefix(MAGIC) {
        Some([DENSE, ..]) if body.len() == DENSE_BYTES => Ok((DENSE, body)),
        Some([SPARSE, ..]) => Ok((SPARSE, body)),
        _ => Err(Malformed::Foreign),
    }
}

/// The four dense registers in three bytes.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    let bits = u32::from_le_bytes([a, b, c, 0]);
    [0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 0x3f)
}

fn pack(four: [u8; 4]) -> [u8; 3] {
    let bits = four.iter().rfold(0, |bits, &it| bits << 6 | u32::from(it));
    let [a, b, c, _] = bits.to_le_bytes();
    [a, b, c]
}

/// An element's register, and its rank: the place of the lowest 1 among the other bits of its hash.
fn place_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element);
    let rank = (hash >> INDEX_BITS).trailing_zeros() as usize + 1;
    (hash as usize % REGISTERS, rank.min(RANK_MAX) as u8)
}

/// MurmurHash64A, with Redis's seed.
fn murmur64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let scale = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ scale(bytes.len() as u64);
    for word in words {
        hash = scale(hash ^ scale(fold(scale(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = scale(hash ^ tail.iter().rfold(0, |word, &it| word << 8 | u64::from(it)));
    }
    fold(scale(fold(hash)))
}

/// Adds terms until they make no difference.
fn series(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + next_term();
        if next == sum {
            return sum;
        }
        sum = next;
    }
}

/// Ertl's correction for the `share` of registers that are zero.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight) = (share, 0.5);
    series(share, || {
        (power, weight) = (power * power, weight * 2.0);
        power * weight
    })
}

/// Ertl's correction for the registers that have the highest rank, by the `share` of the others.
fn tau(share: f64) -> f64 {
    if share == 0.0 {
        return 0.0;
    }
    let (mut root, mut weight) = (share, 1.0);
    let sum = series(1.0 - share, || {
        (root, weight) = (root.sqrt(), weight * 0.5);
        -(1.0 - root) * (1.0 - root) * weight
    });
    sum / 3.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rng::Rng;

    fn counter(elements: usize) -> HyperLogLog {
        let mut counter = HyperLogLog::default();
        for element in 0..elements {
            counter.add(element.to_string().as_bytes());
        }
        counter
    }

    #[test]
    fn both_encodings_are_read_back() {
        for (elements, encoding) in [(0, SPARSE), (1000, SPARSE), (3000, DENSE)] {
            let value = counter(elements).encode();
            assert_eq!(value[MAGIC.len()], encoding);
            assert_eq!(HyperLogLog::parse(&value), Ok(counter(elements)));
        }
    }

    #[test]
    fn a_high_rank_makes_a_small_counter_dense() {
        let mut counter = counter(1);
        counter.registers[7] = SPARSE_RANK_MAX + 1;
        assert_eq!(HyperLogLog::parse(&counter.encode()), Ok(counter));
    }

    #[test]
    fn a_value_edited_in_place_equals_one_encoded_anew() {
        let (mut counter, mut value) = (counter(0), EMPTY.to_vec());
        assert_eq!(counter.encode(), value);
        for first in (0..2400).step_by(4) {
            let elements = Vec::from_iter((first..first + 1 + first % 11).map(|it| it.to_string()));
            let elements = elements.iter().map(String::as_bytes);
            let edited = HyperLogLog::add_to(&value, elements.clone()).unwrap();
            assert_eq!(
                edited.is_some(),
                elements.fold(false, |is, it| counter.add(it) | is)
            );
            value = edited.unwrap_or(value);
            assert_eq!(value, counter.encode());
            assert_eq!(HyperLogLog::count_of(&value), Ok(counter.count()));
        }
        assert_eq!(value[MAGIC.len()], DENSE);
    }

    #[test]
    fn a_damaged_value_is_refused_or_means_what_it_is_written_back_as() {
        let values = [0, 3, 300, 3000].map(|elements| counter(elements).encode());
        let mut refused = 0;
        for seed in 1..=200 {
            let mut rng = Rng::new(seed);
            let mut value = values[rng.below(values.len())].clone();
            for _ in 0..=rng.below(3) {
                let (at, byte) = (rng.below(value.len()), rng.below(256) as u8);
                match rng.below(6) {
                    0 => value.truncate(at + 1),
                    1 => value.insert(at, byte),
                    _ => value[at] = byte,
                }
            }
            let Ok(parsed) = HyperLogLog::parse(&value) else {
                refused += 1;
                continue;
            };
            assert!(parsed.count() >= 0, "seed {seed}");
            let again = HyperLogLog::parse(&parsed.encode());
            assert!(again == Ok(parsed), "seed {seed}");
        }
        assert!((50..190).contains(&refused), "{refused}");
    }
}
