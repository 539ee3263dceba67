//! Where a member runs: members of one zone may fail together.

use std::fmt;

/// Maximum length of a zone name, as for a Kubernetes label value.
pub const ZONE_BYTES_MAX: usize = 63;

/// A zone name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Zone {
    /// Zero-padded.
    name: [u8; ZONE_BYTES_MAX],
    length: u8,
}

impl Zone {
    /// No known zone.
    pub const NONE: Self = Self {
        name: [0; ZONE_BYTES_MAX],
        length: 0,
    };

    /// Parses up to [`ZONE_BYTES_MAX`] visible ASCII characters. An empty name is [`Self::NONE`].
    pub fn parse(name: &str) -> Option<Self> {
        let fits = name.len() <= ZONE_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic());
        fits.then(|| {
            let mut zone = Self::NONE;
            zone.name[..name.len()].copy_from_slice(name.as_bytes());
            zone.length = name.len() as u8;
            zone
        })
    }

    /// The zone's name.
    pub fn name(&self) -> &str {
        std::str::from_utf8(&self.name[..usize::from(self.length)]).unwrap_or_default()
    }

    /// Whether the zone is unset.
    pub fn is_none(&self) -> bool {
        self.length == 0
    }
}

impl Default for Zone {
    fn default() -> Self {
        Self::NONE
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name().fmt(f)
    }
}
