//! What the fuzzer has found worth keeping, replayed without it: every input of every
//! corpus still keeps the law of its target (`fuzz/src/lib.rs`).

use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::laws;

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz")
        .join(name)
}

fn names(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("the folder is there");
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// The names and bytes of a target's inputs. fuzz/README.md has the format.
fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
    let text = std::fs::read_to_string(folder("corpus").join(format!("{target}.txt"))).unwrap();
    let inputs = text.lines().map(|line| {
        let (name, bytes) = line.split_once(' ').unwrap_or((line, ""));
        (name.to_owned(), BASE64_STANDARD.decode(bytes).expect(name))
    });
    inputs.collect()
}

#[test]
fn every_law_has_a_target_and_a_corpus() {
    let files = |end| Vec::from_iter(laws::LAWS.iter().map(|(name, _)| format!("{name}.{end}")));
    assert_eq!(names(&folder("corpus")), files("txt"));
    assert_eq!(names(&folder("fuzz_targets")), files("rs"));
}

#[test]
fn every_kept_input_keeps_its_law() {
    for (name, law) in laws::LAWS {
        let inputs = corpus(name);
        assert!(!inputs.is_empty(), "the corpus of {name} is empty");
        for (input, bytes) in inputs {
            let kept = std::panic::catch_unwind(|| law(&bytes));
            assert!(kept.is_ok(), "{input} of {name}.txt breaks its law");
        }
    }
}

#[test]
fn corpora_are_small_enough_to_keep() {
    for (name, _) in laws::LAWS {
        let bytes: usize = corpus(name).iter().map(|(_, bytes)| bytes.len()).sum();
        assert!(
            bytes <= 300_000,
            "{name} has {bytes} bytes: run fuzz/minimise"
        );
    }
}
