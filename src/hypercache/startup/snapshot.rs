//! Keeps a node's items in files while the node is stopped: one file for each core, in the folder
//! `HYPERCACHE_SNAPSHOT_DIR`. [`crate::cluster::snapshot`] describes the format.
//!
//! ```text
//! start   open the files and remove them from the folder ─► each core reads its items, then serves
//! stop    tell the other nodes, close connections ─► each core writes its file ─► the process ends
//! ```
//!
//! **Writing.** Each core's own thread writes, after its last answer to a client or another node. So the
//! files have everything that this node has acknowledged, and no request waits for the disk.
//!
//! **Time.** Writing may take what is left of `HYPERCACHE_SHUTDOWN_TIMEOUT`. Then the process ends. A file that
//! was cut short is good up to there.
//!
//! **Failures** never keep a node from starting or stopping, except a folder that cannot be read, or a
//! file of the other placement. They are logged as
//! errors and counted. A save fails as the process ends, when few scrapes see it, so the next start counts the files
//! that it finds missing or incomplete.
//!
//! **Read once.** A file is removed from the folder before any of it is used. So a start after a crash finds no
//! old file, and a file that makes a node crash is not read again. Nor does a new file replace a good one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use super::StartError;
use crate::clock::UnixMs;
use crate::cluster::Coordinator;
use crate::cluster::invalidation::Ledger;
use crate::cluster::membership::{Checkpoint, Identity, Membership};
use crate::cluster::snapshot::{Restored, Saved, Unusable, placement_of};
use crate::node::LocalNode;
use crate::node::core::Core;
use crate::runtime;
use crate::settings::Settings;
use crate::telemetry::counters::SnapshotCounters;

type Reader = Box<dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync>;

/// What this node had when it was stopped; no files if it left none.
pub(super) struct Snapshot {
    /// By the number of the core that wrote them.
    files: BTreeMap<u16, Saved<Reader>>,
    /// The cores whose files are missing or unusable.
    lost: BTreeSet<u16>,
    is_unwritable: bool,
    began: Instant,
    outcome: Mutex<Outcome>,
}

/// What the cores have restored so far.
#[derive(Default)]
struct Outcome {
    items: u64,
    too_large: u64,
    /// The files that could not be read to their end, and why.
    incomplete: BTreeMap<u16, Unusable>,
}

impl Snapshot {
    /// Opens what the last stop has left and removes it from the folder; `membership` and `ledger` go on
    /// from there.
    pub(super) fn take(
        settings: &Settings,
        membership: &mut Membership,
        ledger: &mut Ledger,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let Some(folder) = &settings.snapshot_dir else {
            return Ok(None);
        };
        let paths = files_of(folder, &settings.node_id)?;
        check_placement(&paths, settings)?;
        let probed = probe(folder, &settings.node_id).inspect_err(|error| {
            let directory = folder.display();
            tracing::error!(%directory, %error, "the snapshot directory is not writable: items will be lost at shutdown");
        });
        let (mut files, mut lost) = (BTreeMap::new(), BTreeSet::new());
        for (core, path) in paths {
            match open(&path, membership.me()) {
                Ok(file) => drop(files.insert(core, file)),
                Err(problem) => {
                    tracing::error!(file = %path.display(), problem, "snapshot ignored");
                    lost.insert(core);
                }
            }
        }
        // One that belongs to another stop was left by a core that this node did not have at the last.
        let checkpoints = files.values().map(|(_, checkpoint)| checkpoint);
        if let Some(last) = checkpoints.max_by_key(|one| one.message.time).cloned() {
            files.retain(|_, (_, checkpoint)| *checkpoint == last);
            for core in 0..cores_of(&last, files.keys()) {
                if !files.contains_key(&core) && lost.insert(core) {
                    let path = folder.join(name(&settings.node_id, core.into()));
                    tracing::error!(file = %path.display(), "a snapshot file is missing");
                }
            }
            ledger.return_from(membership, runtime::boot_id(), runtime::boot_ms(), last);
        }
        let files = files.into_iter().map(|(core, (saved, _))| (core, saved));
        Ok(Some(Arc::new(Self {
            files: files.collect(),
            lost,
            is_unwritable: probed.is_err(),
            began: Instant::now(),
            outcome: Mutex::default(),
        })))
    }

    /// Gives a core its items, before it serves.
    pub(super) fn restore(&self, core: &mut Coordinator, now: UnixMs) {
        let (mut restored, mut incomplete) = (Restored::default(), Vec::new());
        for (&writer, file) in &self.files {
            if let Err(problem) = core.restore(file, now, &mut restored) {
                incomplete.push((writer, problem));
            }
        }
        let mut outcome = self.outcome.lock().unwrap_or_else(PoisonError::into_inner);
        outcome.items += restored.items;
        outcome.too_large += restored.too_large;
        outcome.incomplete.extend(incomplete);
    }

    /// Logs and counts what came of it, once all cores have theirs.
    pub(super) fn report(&self, counters: &SnapshotCounters) {
        let outcome = self.outcome.lock().unwrap_or_else(PoisonError::into_inner);
        let files_failed = self.lost.len() + outcome.incomplete.len();
        counters.files_failed.set(files_failed as u64);
        counters.unwritable.set(self.is_unwritable.into());
        if self.files.is_empty() {
            return;
        }
        let (items, took_ms) = (outcome.items, self.began.elapsed().as_millis() as u64);
        let too_large = outcome.too_large;
        if files_failed == 0 && too_large == 0 {
            return tracing::info!(items, took_ms, "snapshot restored");
        }
        let problem = match outcome.incomplete.values().next() {
            Some(problem) => problem.to_string(),
            None if files_failed == 0 => {
                "items are too large for a core's share of HYPERCACHE_MEMORY_LIMIT or of their quota"
                    .to_owned()
            }
            None => "files are missing or unusable".to_owned(),
        };
        tracing::error!(
            items,
            took_ms,
            files_failed,
            too_large,
            problem,
            "snapshot partially restored"
        );
    }
}

/// How many cores wrote a snapshot. Where its release does not say, at least those up to the last file `found`.
fn cores_of<'a>(checkpoint: &Checkpoint, found: impl Iterator<Item = &'a u16>) -> u16 {
    match checkpoint.message.snapshot_files {
        0 => found.max().map_or(0, |last| last.saturating_add(1)),
        cores => u16::try_from(cores).unwrap_or(u16::MAX),
    }
}

/// Checks the folder without touching a snapshot. Returns a warning if a node would start but could not save.
///
/// # Errors
///
/// If a node would not start.
pub(super) fn check(settings: &Settings) -> Result<Option<String>, StartError> {
    let Some(folder) = &settings.snapshot_dir else {
        return Ok(None);
    };
    check_placement(&files_of(folder, &settings.node_id)?, settings)?;
    Ok(probe(folder, &settings.node_id).err().map(|error| {
        let folder = folder.display();
        format!("HYPERCACHE_SNAPSHOT_DIR={folder} is not writable, so items will be lost at shutdown: {error}")
    }))
}

/// Refuses to start over items that this node cannot load, and would overwrite when it stops.
fn check_placement(paths: &[(u16, PathBuf)], settings: &Settings) -> Result<(), StartError> {
    for (_, path) in paths {
        let read = |bytes: &mut [u8], at| File::open(path)?.read_exact_at(bytes, at);
        if let Ok(theirs) = placement_of(read)
            && theirs != settings.placement
        {
            let (ours, theirs, file) = (settings.placement.name(), theirs.name(), path.display());
            return Err(StartError(format!(
                "HYPERCACHE_PLACEMENT={ours}: the snapshot {file} was written under {theirs}: start \
                 with HYPERCACHE_PLACEMENT={theirs} and move the items to a new cluster with \
                 `hypercache copy`, or remove the snapshot to start empty"
            )));
        }
    }
    Ok(())
}

/// Writes and removes a small file. Permissions alone would not show a read-only or full volume.
fn probe(folder: &Path, node_id: &str) -> io::Result<()> {
    let path = folder.join(format!("{node_id}.{:x}.probe", runtime::random() as u32));
    let written = File::create_new(&path)?.write_all(b"\n");
    written.and(fs::remove_file(&path))
}

/// Writes the file of a core that has ended, if this node is to keep its items.
pub(super) fn write(node: &LocalNode, core: &Core) {
    let (Some(folder), Some(checkpoint)) = (&node.settings.snapshot_dir, node.checkpoint.get())
    else {
        return;
    };
    let path = folder.join(name(&node.settings.node_id, core.id().index()));
    // Values may be nobody else's business.
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let written = options.open(&path).and_then(|mut file| {
        core.save(checkpoint, |bytes| file.write_all(bytes))?;
        // Else it may be lost with the machine.
        file.sync_all()
    });
    if let Err(error) = written {
        let file = path.display();
        node.snapshot_counters.save_failures.count();
        tracing::error!(%file, %error, "failed to write a complete snapshot");
    }
}

const ENDING: &str = ".snapshot";

fn name(node_id: &str, core: usize) -> String {
    format!("{node_id}.{core}{ENDING}")
}

/// The files of a node, whichever cores it had: others may use the same folder.
fn files_of(folder: &Path, node_id: &str) -> Result<Vec<(u16, PathBuf)>, StartError> {
    let unreadable = |error| {
        StartError(format!(
            "HYPERCACHE_SNAPSHOT_DIR={}: {error}",
            folder.display()
        ))
    };
    let is_ours = |name: &str| {
        let core = name.strip_prefix(node_id)?.strip_prefix('.')?;
        core.strip_suffix(ENDING)?.parse::<u16>().ok()
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if let Some(core) = entry.file_name().to_str().and_then(is_ours) {
            files.push((core, entry.path()));
        }
    }
    Ok(files)
}

/// Opens a file of this node, and removes it.
fn open(path: &Path, me: &Identity) -> Result<(Saved<Reader>, Checkpoint), String> {
    let opened = File::open(path).and_then(|file| {
        let length = file.metadata()?.len();
        Ok((file, length))
    });
    let (file, length) = opened.map_err(|error| error.to_string())?;
    let read: Reader = Box::new(move |bytes, at| file.read_exact_at(bytes, at));
    let (saved, checkpoint) = Saved::open(read, length).map_err(|error| error.to_string())?;
    let from = &checkpoint.message.from;
    if (&from.id, host(from)) != (&me.id, host(me)) {
        return Err(format!(
            "the file belongs to {} at {}",
            from.id, from.peer_address
        ));
    }
    fs::remove_file(path).map_err(|error| format!("cannot remove the file: {error}"))?;
    Ok((saved, checkpoint))
}

/// Tells nodes of different clusters apart that have the same id.
fn host(node: &Identity) -> &str {
    let address = &*node.peer_address;
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
