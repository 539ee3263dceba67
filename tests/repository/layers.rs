//! The layers of `src/`, top to bottom: a module imports only what stands below it, so no two
//! import each other, and whoever reads upwards from the bottom meets nothing unknown.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// From the top to the bottom. docs/architecture.md says what each is.
const LAYERS: &[&str] = &[
    "main",
    "cli",
    "startup",
    "admin",
    "node",
    "clients",
    "server",
    "peers",
    "settings",
    "auth",
    "telemetry",
    "cluster",
    "commands",
    "store",
    "http_client",
    "tls",
    "http",
    "runtime",
    "budget",
    "trace_context",
    "mutation",
    "bytes",
    "clock",
    "hash",
    "namespace",
    "slot",
    "duration",
];

fn sources(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| match path.is_dir() {
            true => sources(&path),
            false => vec![path],
        })
        .filter(|path| path.extension().is_some_and(|ending| ending == "rs"))
        .collect()
}

/// The folder or file directly below `src/` that a source belongs to.
fn module(root: &Path, source: &Path) -> String {
    let inner = source.strip_prefix(root).unwrap();
    // A crate of its own, whose modules are the lowest layers.
    let inner = inner.strip_prefix("data").unwrap_or(inner);
    let first = Path::new(inner.iter().next().unwrap());
    first.file_stem().unwrap().to_str().unwrap().to_owned()
}

/// The modules that a source names by their path from the root of the crate.
fn named(text: &str) -> BTreeSet<String> {
    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    let paths = code.flat_map(|line| line.split("crate::").skip(1));
    let is_name = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    let names = paths.map(|path| path.split(|letter| !is_name(letter)).next().unwrap());
    names.map(str::to_owned).collect()
}

#[test]
fn a_module_imports_only_what_stands_below_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let place = |module: &str| LAYERS.iter().position(|layer| *layer == module);
    let mut upwards = BTreeSet::new();
    let mut seen = BTreeSet::new();
    for source in sources(&root) {
        let importer = module(&root, &source);
        if importer == "lib" {
            continue;
        }
        let own = place(&importer).unwrap_or_else(|| panic!("{importer} has no layer"));
        for imported in named(&fs::read_to_string(&source).unwrap()) {
            // What is exported by macros or by the root itself is no module.
            let other = place(&imported).unwrap_or_else(|| panic!("{imported} has no layer"));
            if other < own {
                upwards.insert(format!(
                    "{importer} imports {imported}: {}",
                    source.display()
                ));
            }
        }
        seen.insert(importer);
    }
    assert_eq!(upwards, BTreeSet::new());
    let listed: BTreeSet<String> = LAYERS.iter().map(|layer| layer.to_string()).collect();
    assert_eq!(
        seen, listed,
        "a layer without a module, or the other way round"
    );
}
