//! Keeps the pool's pages together where several of them share a page of the OS, as on arm64
//! kernels with 64 KiB pages.
//!
//! The OS takes back only whole pages of its own, so one pool page in use would pin its neighbours.
//! Think of a kind's regions as one row of *places*. Resident pages always fill the first places
//! of the row: when one is released, the last moves into its place. Only the end of the row is
//! ever given back, and less than one page of the OS stays resident without being counted.
//!
//! The pool's list of idle pages is a stack, so its top always has the first vacant place.

use super::Kind;

/// Which resident page of one kind is in which place. Takes 8 bytes a page.
pub(super) struct Packing {
    os_page_bytes: usize,
    places_per_os_page: usize,
    /// The page in each occupied place.
    pages: Vec<u32>,
    /// The place of each resident page, by page number.
    places: Vec<u32>,
}

impl Packing {
    /// `None` if pages of this kind need no packing.
    pub(super) fn new(kind: Kind, os_page_bytes: usize) -> Option<Box<Self>> {
        (os_page_bytes > kind.page_bytes()).then(|| {
            Box::new(Self {
                os_page_bytes,
                places_per_os_page: os_page_bytes / kind.page_bytes(),
                pages: Vec::new(),
                places: Vec::new(),
            })
        })
    }

    /// Records that the top idle page has become resident.
    pub(super) fn push(&mut self, page: u32) {
        let page_count = self.places.len().max(page as usize + 1);
        self.places.resize(page_count, 0);
        self.places[page as usize] = self.pages.len() as u32;
        self.pages.push(page);
    }

    /// Removes a resident page. Returns the last page, which must move into its place, and how many
    /// bytes can then be given back, starting at the last page's former place.
    pub(super) fn remove(&mut self, page: u32) -> (u32, usize) {
        let place = self.places[page as usize];
        let last = self.pages[self.pages.len() - 1];
        self.pages.swap_remove(place as usize);
        self.places[last as usize] = place;
        match self.pages.len().is_multiple_of(self.places_per_os_page) {
            true => (last, self.os_page_bytes),
            false => (last, 0),
        }
    }
}
