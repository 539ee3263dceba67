//! The hash slots of Redis Cluster, by which its clients route keys.

/// How many slots there are.
pub const SLOT_COUNT: u16 = 16384;

/// The generator polynomial of CRC-16/XMODEM.
const POLYNOMIAL: u16 = 0x1021;

/// Bytes per step of [`crc16`].
const STRIDE: usize = 8;

/// `REMAINDERS[n][byte]` is the CRC of `byte` followed by `n` zeros.
static REMAINDERS: [[u16; 256]; STRIDE] = {
    let mut tables = [[0; 256]; STRIDE];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = ((byte as u16) << 8, 0);
        while bit < 8 * STRIDE {
            crc = (crc << 1) ^ ((crc >> 15) * POLYNOMIAL);
            tables[bit / 8][byte] = crc;
            bit += 1;
        }
        byte += 1;
    }
    tables
};

/// The slot of a client's key: from the CRC of its hash tag, or of the whole key if it has none.
#[inline]
pub fn slot_of(key: &[u8]) -> u16 {
    crc16_unless(key, |word| matches_of(b'{', word) != 0).unwrap_or_else(|| crc16_of_tag(key))
        % SLOT_COUNT
}

#[inline(never)]
fn crc16_of_tag(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key))
}

/// The slot of all keys that match a pattern, if it has a hash tag before any wildcard.
pub fn slot_of_pattern(pattern: &[u8]) -> Option<u16> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    hash_tag(literal).map(|_| slot_of(literal))
}

/// What stands between the first `{` and the next `}`, unless that is nothing.
#[inline]
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[position(b'{', key)? + 1..];
    Some(&rest[..position(b'}', rest)?]).filter(|tag| !tag.is_empty())
}

/// Sets the top bit of the lowest byte that is `wanted`, if there is one, and no bit below it.
#[inline]
fn matches_of(wanted: u8, word: u64) -> u64 {
    let repeated = |byte: u8| u64::from_le_bytes([byte; STRIDE]);
    let zero_if_wanted = word ^ repeated(wanted);
    zero_if_wanted.wrapping_sub(repeated(1)) & !zero_if_wanted & repeated(0x80)
}

/// Keys are short, so this has ended before `memchr` has chosen its method.
#[inline(always)]
fn position(wanted: u8, bytes: &[u8]) -> Option<usize> {
    let (strides, rest) = bytes.as_chunks::<STRIDE>();
    for (index, stride) in strides.iter().enumerate() {
        let matches = matches_of(wanted, u64::from_le_bytes(*stride));
        if matches != 0 {
            return Some(index * STRIDE + matches.trailing_zeros() as usize / 8);
        }
    }
    Some(strides.len() * STRIDE + rest.iter().position(|&it| it == wanted)?)
}

#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    crc16_unless(bytes, |_| false).unwrap_or_default()
}

/// The CRC, unless it `stops` at one of the strides. So a key without a tag is read only once.
#[inline(always)]
fn crc16_unless(bytes: &[u8], stops: impl Fn(u64) -> bool) -> Option<u16> {
    // Leading zeros do not change this CRC, so they fill up the first stride.
    let (head, strides) = bytes.as_rchunks::<STRIDE>();
    let mut word = match bytes.first_chunk() {
        Some(first) => u64::from_le_bytes(*first).unbounded_shl(8 * (STRIDE - head.len()) as u32),
        None => (head.iter()).fold(0, |word, &byte| word >> 8 | u64::from(byte) << 56),
    };
    let (mut crc, mut strides) = (0_u16, strides.iter());
    while !stops(word) {
        let bytes = (word ^ u64::from(crc.swap_bytes())).to_le_bytes();
        let terms = bytes.into_iter().zip(REMAINDERS.iter().rev());
        crc = terms.fold(0, |sum, (byte, table)| sum ^ table[usize::from(byte)]);
        match strides.next() {
            Some(stride) => word = u64::from_le_bytes(*stride),
            None => return Some(crc),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc_has_the_published_check_value() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
    }

    #[test]
    fn strides_agree_with_long_division() {
        let bytes: Vec<u8> = (0..=255).map(|n: u8| n.wrapping_mul(167)).collect();
        let mut crc = 0_u16;
        for (length, &byte) in bytes.iter().enumerate() {
            assert_eq!(crc16(&bytes[..length]), crc, "{length} bytes");
            crc ^= u16::from(byte) << 8;
            (0..8).for_each(|_| crc = (crc << 1) ^ ((crc >> 15) * POLYNOMIAL));
        }
    }

    #[test]
    fn a_wildcard_may_hide_an_earlier_tag() {
        assert_eq!(slot_of_pattern(b"a{foo}*"), Some(12182));
        for pattern in ["*{foo}", "{fo?}", "{}{foo}", "{f\\oo}", "[{]foo}", "foo"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }

    #[test]
    fn only_the_first_tag_counts() {
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"a{foo}{bar}"), 12182);
        assert_eq!(slot_of(b"a{{foo}}"), slot_of(b"{foo"));
        assert_eq!(slot_of(b"{}{foo}"), crc16(b"{}{foo}") % SLOT_COUNT);
    }

    #[test]
    fn a_tag_is_found_at_any_offset() {
        for (before, behind) in (0..20).flat_map(|before| (0..20).map(move |it| (before, it))) {
            let key = [&vec![0xFB; before][..], b"{foo}", &vec![b'z'; behind]].concat();
            assert_eq!(slot_of(&key), 12182, "{before} and {behind} bytes");
        }
    }
}
