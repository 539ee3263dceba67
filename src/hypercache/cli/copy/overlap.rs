//! Keeps the files that a copy writes apart from each other, and from those that it reads.

use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::place::Place;
use crate::cli::arguments::Copy;
use crate::cli::failure::Failure;

/// The same for all names of one file.
#[derive(PartialEq, Eq)]
enum FileId {
    Inode(u64, u64),
    /// The canonical path of a file that does not exist yet.
    Future(PathBuf),
}

impl FileId {
    /// `None` for a device such as /dev/null, which takes any mixture.
    fn of_existing(found: &Metadata) -> Option<Self> {
        (!found.file_type().is_char_device()).then(|| Self::Inode(found.dev(), found.ino()))
    }

    fn of_path(path: &Path) -> Option<Self> {
        if let Ok(found) = fs::metadata(path) {
            return Self::of_existing(&found);
        }
        let folder = std::path::absolute(path).ok()?.parent()?.canonicalize();
        Some(Self::Future(folder.ok()?.join(path.file_name()?)))
    }

    fn of_stream(stream: impl AsFd) -> Option<Self> {
        let file = File::from(stream.as_fd().try_clone_to_owned().ok()?);
        Self::of_existing(&file.metadata().ok()?)
    }

    fn of_place(place: &Place, standard: impl AsFd) -> Option<Self> {
        match place {
            Place::File(path) => Self::of_path(path),
            Place::Standard => Self::of_stream(standard),
            Place::Server(_) | Place::Redis(_) | Place::Memcached(_) => None,
        }
    }
}

/// Recognises standard output under another name, such as /dev/stdout.
pub fn destination(place: Place) -> Place {
    let Place::File(path) = &place else {
        return place;
    };
    let is_standard = match FileId::of_path(path) {
        Some(id) => FileId::of_stream(io::stdout()) == Some(id),
        None => io::stdout().is_terminal() && path == Path::new("/dev/stdout"),
    };
    if is_standard { Place::Standard } else { place }
}

/// Refuses a copy whose report or messages would damage one of its other files.
pub fn check(from: &Place, to: &Place, options: &Copy) -> Result<(), Failure> {
    let backup = FileId::of_place(to, io::stdout());
    if backup.is_some() && backup == FileId::of_stream(io::stderr()) {
        return Err(Failure::Usage(
            "the destination is also standard error, whose messages would damage the backup".into(),
        ));
    }
    let Some(report) = options.report.as_deref().and_then(FileId::of_path) else {
        return Ok(());
    };
    let (both, own) = (&options.connection, &options.source_connection);
    let credentials = [
        &both.token_file,
        &both.cacert,
        &both.cert,
        &both.key_file,
        &own.source_token_file,
        &options.destination_token_file,
        &own.source_cacert,
        &own.source_cert,
        &own.source_key,
    ];
    let credentials = credentials.into_iter().flatten();
    let mut others = credentials
        .map(|path| ("a file of credentials", FileId::of_path(path)))
        .chain([
            ("the source", FileId::of_place(from, io::stdin())),
            ("the destination", backup),
        ]);
    match others.find(|(_, id)| id.as_ref() == Some(&report)) {
        Some((role, _)) => Err(Failure::Usage(format!(
            "--report would overwrite {role}; give it a file of its own"
        ))),
        None => Ok(()),
    }
}
