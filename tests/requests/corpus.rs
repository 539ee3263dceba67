//! Inputs for the fuzzer that use every row of the tables of commands.

use std::collections::BTreeSet;
use std::path::Path;

use crate::dice::Dice;
use crate::generate::{self, Generator};
use crate::wire::Protocol;

const TARGETS: [(&str, Protocol); 4] = [
    ("redis", Protocol::Redis),
    ("memcached", Protocol::Memcached),
    ("memcached_binary", Protocol::Binary),
    ("connection", Protocol::Http),
];

const INPUT_BYTES_MAX: usize = 1500;

/// Writes a folder for each target, with the inputs that have a row which no earlier one has.
pub fn write(folder: &Path) {
    let mut missed = BTreeSet::from_iter(generate::rows());
    for (target, protocol) in TARGETS {
        let (folder, mut rows) = (folder.join(target), BTreeSet::new());
        std::fs::create_dir_all(&folder).unwrap();
        for seed in 0..10_000 {
            let requests = Generator::new(Dice::new(seed), "k").requests(protocol, 6);
            let input = requests
                .into_iter()
                .reduce(|all, next| all.then(next))
                .unwrap();
            if input.bytes.len() <= INPUT_BYTES_MAX
                && input.rows.iter().any(|it| !rows.contains(it))
            {
                std::fs::write(folder.join(seed.to_string()), input.bytes).unwrap();
                rows.extend(input.rows);
            }
        }
        missed.retain(|&it| !rows.contains(it));
    }
    assert!(missed.is_empty(), "no input has {missed:?}");
}
