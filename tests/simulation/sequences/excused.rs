//! How many sequences may lose keys or writes. A law that excuses ever more of them checks ever less.

use std::io::{self, Write};

#[derive(Clone, Copy, Debug, Default)]
pub struct Excused {
    pub sequences: usize,
    pub keys: usize,
    pub writes: usize,
}

impl Excused {
    /// Compares the counts once as many sequences have run as were recorded.
    pub fn assert_within(self, recorded: Self) {
        let has_risen = self.keys > recorded.keys || self.writes > recorded.writes;
        assert!(
            self.sequences != recorded.sequences || !has_risen,
            "the laws excuse more: {self:?} after {recorded:?}"
        );
    }

    /// Unlike `eprintln!`, this also shows if the test passes.
    pub fn print(self) {
        let Self {
            sequences,
            keys,
            writes,
        } = self;
        let share = |count| format!("{count} ({} %)", 100 * count / sequences.max(1));
        let line = format!(
            "{}: of {sequences}, {} may lose keys and {} writes",
            std::thread::current().name().unwrap_or_default(),
            share(keys),
            share(writes)
        );
        writeln!(io::stderr().lock(), "{line}").unwrap();
    }
}

#[test]
#[should_panic(expected = "excuse more")]
fn a_further_excused_sequence_fails() {
    let recorded = Excused::default();
    Excused {
        writes: 1,
        ..recorded
    }
    .assert_within(recorded);
}
