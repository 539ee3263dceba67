//! Keeps a node's items in files while the node is stopped: one file for each core, in the folder
//! `HYPERCACHE_SNAPSHOT_DIR`. [`crate::cluster::snapshot`] describes the format.
//!
//! ```text
//! start   each core reads its items ─► the files are removed ─► all cores serve
//! stop    tell the other nodes, close connections ─► each core writes its file ─► the process ends
//! ```
//!
//! **Writing.** Each core's own thread writes, after its last answer to a client or another node. So the
//! files have everything that this node has acknowledged, and no request waits for the disk.
//!
//! **Time.** Writing may take what is left of `HYPERCACHE_SHUTDOWN_TIMEOUT`. Then the process ends. A file that
//! was cut short is good up to there.
//!
//! **Failures** never keep a node from starting or stopping, except a folder that cannot be read, a
//! file of the other placement, or one that cannot be removed after it was read. They are logged as
//! errors and counted. A save fails as the process ends, when few scrapes see it, so the next start counts the files
//! that it finds missing or incomplete.
//!
//! **Served once.** The files are removed before any core serves, so a start after a crash finds no outdated
//! file. Until then the node has answered nobody, and a kill leaves them as good as they were. But they may be
//! what gets it killed, so start number [`STARTS_MAX`] removes them before it reads their items.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier, Mutex, PoisonError};
use std::time::Instant;

use super::StartError;
use crate::clock::UnixMs;
use crate::cluster::Coordinator;
use crate::cluster::invalidation::Ledger;
use crate::cluster::membership::{Checkpoint, Identity, Membership};
use crate::cluster::snapshot::{Restored, Saved, Unusable, placement_of};
use crate::hash::CoreCount;
use crate::node::LocalNode;
use crate::node::core::Core;
use crate::runtime;
use crate::settings::Settings;
use crate::telemetry::counters::SnapshotCounters;

/// How many starts may try to load one snapshot.
const STARTS_MAX: u64 = 3;

type Reader = Box<dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync>;

/// What this node had when it was stopped; no files if it left none.
pub(super) struct Snapshot {
    /// By the number of the core that wrote them.
    files: BTreeMap<u16, Saved<Reader>>,
    /// The cores whose files are missing or unusable.
    lost: BTreeSet<u16>,
    /// The files to remove once all cores have their items.
    to_remove: Mutex<Vec<PathBuf>>,
    all_restored: Barrier,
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
    /// Opens what the last stop has left; `membership` and `ledger` go on from there.
    pub(super) fn take(
        settings: &Settings,
        cores: CoreCount,
        membership: &mut Membership,
        ledger: &mut Ledger,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let Some(folder) = &settings.snapshot_dir else {
            return Ok(None);
        };
        let mut all = files_in(folder)?;
        let paths = all.remove(&settings.node_id).unwrap_or_default();
        if paths.is_empty() && !all.is_empty() {
            let ids = Vec::from_iter(all.into_keys()).join(",");
            tracing::warn!(
                ids,
                "starting empty: there are only snapshots of other node IDs; keep HYPERCACHE_NODE_ID the same across restarts"
            );
        }
        check_placement(&paths, settings)?;
        let probed = probe(folder, &settings.node_id).inspect_err(|error| {
            let directory = folder.display();
            tracing::error!(%directory, %error, "the snapshot directory is not writable: items will be lost at shutdown");
        });
        let (mut files, mut lost) = (BTreeMap::new(), BTreeSet::new());
        let starts = folder.join(format!("{}.starts", settings.node_id));
        let keeps_files = !paths.is_empty() && count_start(&starts).is_ok_and(|it| it < STARTS_MAX);
        let mut to_remove = Vec::new();
        for (core, path) in paths {
            let opened = open(&path, membership.me()).and_then(|file| {
                match keeps_files {
                    true => to_remove.push(path.clone()),
                    false => remove(&path).map_err(|error| error.to_string())?,
                }
                Ok(file)
            });
            match opened {
                Ok(file) => drop(files.insert(core, file)),
                Err(problem) => {
                    tracing::error!(file = %path.display(), problem, "snapshot ignored");
                    lost.insert(core);
                }
            }
        }
        match keeps_files {
            true => to_remove.push(starts),
            false => drop(fs::remove_file(starts)),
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
            to_remove: Mutex::new(to_remove),
            all_restored: Barrier::new(cores.get()),
            is_unwritable: probed.is_err(),
            began: Instant::now(),
            outcome: Mutex::default(),
        })))
    }

    /// Gives a core its items, and returns once it may serve: all cores have theirs, and the files are gone.
    pub(super) fn restore(&self, core: &mut Coordinator, now: UnixMs) -> io::Result<()> {
        self.read_items(core, now);
        self.all_restored.wait();
        let mut paths = self
            .to_remove
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        paths.iter().try_for_each(|path| remove(path))?;
        paths.clear();
        Ok(())
    }

    fn read_items(&self, core: &mut Coordinator, now: UnixMs) {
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
    let paths = files_in(folder)?.remove(&settings.node_id);
    check_placement(&paths.unwrap_or_default(), settings)?;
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

/// The files of each node ID, by core: several nodes may use one folder.
fn files_in(folder: &Path) -> Result<BTreeMap<String, Vec<(u16, PathBuf)>>, StartError> {
    let unreadable = |error| {
        StartError(format!(
            "HYPERCACHE_SNAPSHOT_DIR={}: {error}",
            folder.display()
        ))
    };
    let parse = |name: &str| {
        let (id, core) = name.strip_suffix(ENDING)?.rsplit_once('.')?;
        Some((id.to_owned(), core.parse::<u16>().ok()?))
    };
    let mut files = BTreeMap::<_, Vec<_>>::new();
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if let Some((id, core)) = entry.file_name().to_str().and_then(parse) {
            files.entry(id).or_default().push((core, entry.path()));
        }
    }
    Ok(files)
}

/// Adds a byte to the file that counts the starts with one snapshot, and returns their number.
fn count_start(path: &Path) -> io::Result<u64> {
    let mut file = OpenOptions::new().append(true).create(true).open(path)?;
    file.write_all(b"\n")?;
    Ok(file.metadata()?.len())
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).map_err(|error| {
        io::Error::other(format!(
            "cannot remove the file {}: {error}",
            path.display()
        ))
    })
}

/// Opens a file of this node.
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
    Ok((saved, checkpoint))
}

/// Tells nodes of different clusters apart that have the same id.
fn host(node: &Identity) -> &str {
    let address = &*node.peer_address;
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
