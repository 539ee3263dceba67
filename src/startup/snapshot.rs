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
//! **Read once.** A file is removed from the folder before any of it is used. So a start after a crash finds no
//! old file, and a file that makes a node crash is not read again. Nor does a new file replace a good one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use super::StartError;
use crate::clock::UnixMs;
use crate::cluster::Coordinator;
use crate::cluster::membership::{Checkpoint, Identity, Membership};
use crate::cluster::snapshot::{Saved, Unusable};
use crate::hash::CoreId;
use crate::node::LocalNode;
use crate::node::core::Core;
use crate::runtime;
use crate::settings::Settings;

type Reader = Box<dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync>;

/// What this node had when it was stopped.
pub(super) struct Snapshot {
    files: Vec<Saved<Reader>>,
    began: Instant,
    /// How many items were taken in, and why not all were, if so.
    outcome: Mutex<(u64, Option<Unusable>)>,
}

impl Snapshot {
    /// Opens what the last stop has left and removes it from the folder; `membership` goes on from there.
    pub(super) fn take(
        settings: &Settings,
        membership: &mut Membership,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let Some(folder) = &settings.snapshot_dir else {
            return Ok(None);
        };
        let paths = files_of(folder, &settings.node_id).map_err(|error| {
            let folder = folder.display();
            StartError(format!("HYPERCACHE_SNAPSHOT_DIR={folder}: {error}"))
        })?;
        let (mut files, mut refused) = (Vec::new(), None);
        for path in paths {
            match open(&path, membership.me()) {
                Ok(file) => files.push(file),
                Err(problem) => refused = Some((path, problem)),
            }
        }
        if let Some((path, problem)) = refused {
            let file = path.display();
            tracing::warn!(%file, problem, "snapshot ignored");
        }
        // One that belongs to another stop was left by a core that this node did not have at the last.
        let time = |(_, checkpoint): &(_, Checkpoint)| checkpoint.message.time;
        let Some((_, last)) = files.iter().max_by_key(|file| time(file)) else {
            return Ok(None);
        };
        let last = last.clone();
        files.retain(|(_, checkpoint)| *checkpoint == last);
        membership.return_from(runtime::boot_id(), runtime::boot_ms(), last);
        Ok(Some(Arc::new(Self {
            files: files.into_iter().map(|(saved, _)| saved).collect(),
            began: Instant::now(),
            outcome: Mutex::default(),
        })))
    }

    /// Gives a core its items, before it serves.
    pub(super) fn restore(&self, core: &mut Coordinator, now: UnixMs) {
        let mut items = 0;
        let read = self
            .files
            .iter()
            .map(|file| core.restore(file, now, &mut items));
        let problem = read.filter_map(Result::err).last();
        let mut outcome = self.outcome.lock().unwrap_or_else(PoisonError::into_inner);
        outcome.0 += items;
        outcome.1 = problem.or(outcome.1.take());
    }

    /// Says what came of it, once all cores have theirs.
    pub(super) fn log(&self) {
        let outcome = self.outcome.lock().unwrap_or_else(PoisonError::into_inner);
        let (items, took_ms) = (outcome.0, self.began.elapsed().as_millis() as u64);
        match &outcome.1 {
            None => tracing::info!(items, took_ms, "snapshot restored"),
            Some(problem) => tracing::warn!(
                items,
                took_ms,
                %problem,
                "snapshot partially restored"
            ),
        }
    }
}

/// Writes the file of a core that has ended, if this node is to keep its items.
pub(super) fn write(node: &LocalNode, core: &Core) {
    let (Some(folder), Some(checkpoint)) = (&node.settings.snapshot_dir, node.checkpoint.get())
    else {
        return;
    };
    let path = folder.join(name(&node.settings.node_id, core.id()));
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
        tracing::warn!(%file, %error, "failed to write a complete snapshot");
    }
}

const ENDING: &str = ".snapshot";

fn name(node_id: &str, core: CoreId) -> String {
    format!("{node_id}.{}{ENDING}", core.index())
}

/// The files of a node, whichever cores it had: others may use the same folder.
fn files_of(folder: &Path, node_id: &str) -> io::Result<Vec<PathBuf>> {
    let is_ours = |name: &str| {
        let core = name.strip_prefix(node_id)?.strip_prefix('.')?;
        core.strip_suffix(ENDING)?.parse::<u16>().ok()
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_str().and_then(is_ours).is_some() {
            files.push(entry.path());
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
            "it belongs to {} at {}",
            from.id, from.peer_address
        ));
    }
    fs::remove_file(path).map_err(|error| format!("it cannot be removed: {error}"))?;
    Ok((saved, checkpoint))
}

/// Tells nodes of different clusters apart that have the same id.
fn host(node: &Identity) -> &str {
    let address = &*node.peer_address;
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
