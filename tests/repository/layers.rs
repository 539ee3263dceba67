//! The layers within each crate, top to bottom: a module imports only what stands below it, so no two
//! import each other, and whoever reads upwards from the bottom meets nothing unknown. The compiler
//! checks the order of the crates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// For each folder in `src/`, its modules from the top to the bottom. docs/internals.md says what each is.
const LAYERS: &[(&str, &str)] = &[
    ("hypercache", "main cli startup admin node"),
    ("service", "server peers settings auth telemetry"),
    ("io", "http_client tls http runtime"),
    (
        "data",
        "cluster commands store collections budget trace_context mutation branches bytes clock hash namespace slot duration",
    ),
];

/// The state machines in `src/data/cluster`, from the top to the bottom.
const PARTS: &str =
    "coordinator batches paxos finishing quorum inquiry repair replica env invalidation membership";

/// The files of `src/data/cluster/membership` that add methods to `Membership`, and so combine its parts.
const MEMBERSHIP_METHODS: &str = "beliefs contact granting joining news reach recovery redis_address returning review twins watching";

/// All its other files, from the top to the bottom.
const MEMBERSHIP: &str = "actions gossip id_conflicts incompatible lease retention time
    tenure waits room abstention founding member_list zones saved placing roll_call waves fence sealing away situation
    probing partners members grants clocks watch message tag_log_fields member standing roster_change roster";

/// The modules in `src/data/cluster/paxos`, from the top to the bottom.
const PAXOS: &str = "attempts failed_reads rounds transaction change tours proposer unconfirmed group delegation alone keys register contention step deltas
    protection making queues";

/// The parts of `src/hypercache/node/core`, from the top to the bottom.
const CORE: &str =
    "serving peer_service messaging peers other_cores register env observation connection";

/// The modules in `src/protocols/redis/execution`, from the top to the bottom.
const EXECUTION: &str = "answer eval incremental across by_reference tagged_reads multi_key flush query call session delegated_change transaction script listing
    array plan dispatch draft procedure delegation requests ties combined acknowledged order admission command effect long_reply hash_tag job";

pub fn sources(folder: &Path) -> Vec<PathBuf> {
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

/// The folder or file directly below `root` that a source belongs to.
fn module(root: &Path, source: &Path) -> String {
    let first = source.strip_prefix(root).unwrap().iter().next().unwrap();
    let name = Path::new(first).file_stem().unwrap();
    name.to_str().unwrap().to_owned()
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
    let mut upwards = BTreeSet::new();
    for (folder, layers) in LAYERS {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("src")
            .join(folder);
        let layers: Vec<&str> = layers.split(' ').collect();
        let place = |module: &str| layers.iter().position(|layer| *layer == module);
        let mut seen = BTreeSet::new();
        for source in sources(&root) {
            let importer = module(&root, &source);
            if importer == "lib" {
                continue;
            }
            let own = place(&importer).unwrap_or_else(|| panic!("{importer} has no layer"));
            for imported in named(&fs::read_to_string(&source).unwrap()) {
                if place(&imported).is_some_and(|other| other < own) {
                    upwards.insert(format!("{} imports {imported}", source.display()));
                }
            }
            seen.insert(own);
        }
        assert_eq!(
            seen.len(),
            layers.len(),
            "{folder}: a layer without a module"
        );
    }
    assert_eq!(upwards, BTreeSet::new());
}

#[test]
fn the_parts_of_the_cluster_form_no_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/data/cluster");
    let parts: Vec<&str> = PARTS.split(' ').collect();
    let (mut upwards, mut seen) = (BTreeSet::new(), BTreeSet::new());
    for source in sources(&root) {
        let (importer, name) = (module(&root, &source), source.display().to_string());
        let own = parts.iter().position(|part| *part == importer);
        // Unit tests may drive a part through the coordinator.
        let Some(own) = own.filter(|_| !name.contains("/tests")) else {
            continue;
        };
        let text = fs::read_to_string(&source).unwrap();
        let code = text.split("#[cfg(test)]\nmod").next().unwrap().lines();
        for line in code.filter(|line| !line.trim_start().starts_with("//")) {
            // `Coordinator` is also exported by `cluster` itself.
            let line = line.replace("Coordinator", "coordinator::");
            let above = parts[..own]
                .iter()
                .filter(|it| line.contains(&format!("{it}::")));
            upwards.extend(above.map(|part| format!("{name} imports {part}")));
        }
        seen.insert(own);
    }
    assert_eq!((upwards, seen.len()), (BTreeSet::new(), parts.len()));
}

#[test]
fn the_parts_of_membership_form_no_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/data/cluster/membership");
    let files = || {
        MEMBERSHIP_METHODS
            .split_whitespace()
            .chain(MEMBERSHIP.split_whitespace())
    };
    assert_eq!(
        BTreeSet::from_iter(sources(&root).iter().map(|it| module(&root, it))),
        BTreeSet::from_iter(files().chain(["tests"]).map(str::to_owned))
    );
    let is_separator = |it: char| !it.is_alphanumeric() && it != '_';
    let mut above = BTreeSet::from(["Membership".to_owned()]);
    for file in files() {
        let text = fs::read_to_string(root.join(file).with_extension("rs")).unwrap();
        let code = String::from_iter(text.lines().filter(|it| !it.trim_start().starts_with("//")));
        if MEMBERSHIP.split_whitespace().any(|part| part == file) {
            for path in code.split("super::").skip(1) {
                let mut names = path.split(';').next().unwrap().split(is_separator);
                assert_eq!(names.find(|it| above.contains(*it)), None, "in {file}");
            }
        }
        above.insert(file.to_owned());
        // The parent exports these, so an import need not name their file.
        for keyword in ["pub struct ", "pub enum "] {
            let types = code.split(keyword).skip(1);
            above.extend(types.map(|it| it.split(is_separator).next().unwrap().to_owned()));
        }
    }
}

#[test]
fn the_parts_of_paxos_form_no_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/data/cluster/paxos");
    let parts: Vec<&str> = PAXOS.split_whitespace().collect();
    let mut seen = BTreeSet::new();
    for source in sources(&root) {
        let importer = module(&root, &source);
        let own = parts.iter().position(|part| *part == importer);
        let own = own.unwrap_or_else(|| panic!("{importer} has no layer"));
        let text = fs::read_to_string(&source).unwrap();
        let code = String::from_iter(text.lines().filter(|it| !it.trim_start().starts_with("//")));
        let is_imported = |part| {
            ["super", "paxos"]
                .iter()
                .any(|from| code.contains(&format!("{from}::{part}::")))
        };
        let upwards = parts[..own].iter().find(|part| is_imported(**part));
        assert_eq!(upwards, None, "in {}", source.display());
        seen.insert(own);
    }
    assert_eq!(seen.len(), parts.len(), "a layer without a module");
}

#[test]
fn the_modules_that_run_redis_commands_form_no_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/protocols/redis/execution");
    let layers: Vec<&str> = EXECUTION.split_whitespace().collect();
    let place = |module: &str| layers.iter().position(|layer| *layer == module);
    let mut upwards = BTreeSet::new();
    for source in sources(&root) {
        let importer = module(&root, &source);
        if importer == "mod" {
            continue;
        }
        let own = place(&importer).unwrap_or_else(|| panic!("{importer} has no layer"));
        // In a folder, `super` is that folder.
        let is_in_root = source.parent() == Some(&root);
        let text = fs::read_to_string(&source).unwrap();
        for (_, statement) in text.split(';').filter_map(|it| it.split_once("\nuse ")) {
            let path = statement.strip_prefix("crate::redis::execution::");
            let Some(path) = path.or(statement.strip_prefix("super::").filter(|_| is_in_root))
            else {
                continue;
            };
            let names = match path.strip_prefix('{') {
                Some(list) => list,
                None => path.split("::").next().unwrap(),
            };
            // `Call` and `Session` are exported by the folder, under the names of their modules.
            let names = names.split([',', '}', ' ', '\n']).map(str::to_lowercase);
            let above = names.filter(|name| place(name).is_some_and(|other| other < own));
            upwards.extend(above.map(|name| format!("{importer} imports {name}")));
        }
    }
    // A row names the types of its functions.
    let allowed = ["command imports call", "command imports procedure"];
    assert_eq!(Vec::from_iter(upwards), allowed);
}

#[test]
fn the_parts_of_a_core_form_no_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/hypercache/node/core");
    let parts: Vec<&str> = CORE.split(' ').collect();
    let place = |module: &str| parts.iter().position(|part| *part == module);
    let (mut upwards, mut own_work) = (BTreeSet::new(), BTreeSet::new());
    for source in sources(&root) {
        let importer = module(&root, &source);
        let Some(own) = place(&importer) else {
            own_work.insert(importer);
            continue;
        };
        let text = fs::read_to_string(&source).unwrap();
        let mut code = text
            .split("#[cfg(test)]\nmod")
            .next()
            .unwrap()
            .replace("super::super::", "node::core::");
        if source.parent() == Some(&root) || source.ends_with("mod.rs") {
            code = code.replace("super::", "node::core::");
        }
        for path in code.split("node::core::").skip(1) {
            let name = path.split([':', ';']).next().unwrap();
            if place(name).is_none_or(|other| other < own) {
                upwards.insert(format!("{} imports {name}", source.display()));
            }
        }
    }
    assert_eq!(upwards, BTreeSet::new());
    assert_eq!(
        Vec::from_iter(own_work),
        ["admin", "busy_poll", "inspect", "mod", "ticks"]
    );
}
