//! Decodes untrusted bytes from peers. Every length is bounds-checked. Numbers are little endian.

/// The bytes are not a valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message")]
pub struct Malformed;

/// A cursor over unread bytes. Modules that define messages add methods for their own types.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    /// The inverse of [`put_part`].
    pub fn part(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    pub fn end(&self) -> Result<(), Malformed> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(Malformed)
        }
    }
}

/// Appends bytes after their length.
pub fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    out.extend_from_slice(&(part.len() as u32).to_le_bytes());
    out.extend_from_slice(part);
}

/// Parses a decimal integer with an optional minus sign.
#[inline]
pub fn decimal(text: &[u8]) -> Option<i128> {
    // So many digits cannot overflow, and take a fraction of the instructions this way.
    if (1..=18).contains(&text.len()) && text[0] != b'-' {
        let add = |sum: u64, byte: &u8| {
            byte.is_ascii_digit()
                .then(|| 10 * sum + u64::from(byte - b'0'))
        };
        return text.iter().try_fold(0, add).map(i128::from);
    }
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// The beginning of a key or a name, held without an allocation.
#[derive(Clone, Copy, Debug)]
pub struct Excerpt {
    len: u8,
    bytes: [u8; 127],
}

impl Default for Excerpt {
    fn default() -> Self {
        Self {
            len: 0,
            bytes: [0; _],
        }
    }
}

impl Excerpt {
    #[inline]
    pub fn set(&mut self, text: &[u8]) {
        let len = text.len().min(self.bytes.len());
        self.bytes[..len].copy_from_slice(&text[..len]);
        self.len = len as u8;
    }

    #[inline]
    pub fn get(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}
