//! Backup files. docs/reference/backup-format.md defines the format.
//!
//! ```text
//!  magic, version │ block │ block │ … │ empty block
//!  block: length, its complement, records, checksum
//! ```
//!
//! Each checksum is the seed of the next, so a lost or misplaced block is noticed too. The whole
//! may be inside gzip.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Item;
use super::feed::{BATCH_BYTES_MAX, Feed};
use crate::cli::failure::Failure;
use crate::cli::listing::Filter;
use crate::cli::retry::check_interrupt;
use crate::keyspace::record;

const MAGIC: &[u8; 8] = b"HCBACKUP";
const VERSION: u32 = 1;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// The compressors that are not built in, and how their files begin.
const COMPRESSORS: [(&str, &[u8]); 4] = [
    ("zstd", b"\x28\xb5\x2f\xfd"),
    ("xz", b"\xfd7zXZ\0"),
    ("bzip2", b"BZh"),
    ("lz4", b"\x04\x22\x4d\x18"),
];

/// Why a file is refused.
#[derive(Debug, thiserror::Error)]
enum Flaw {
    #[error("is not a hypercache backup")]
    Foreign,
    #[error("is a Redis dump; load it into a Redis server, and copy from there")]
    RedisDump,
    #[error("is compressed with {0}; use a pipe: {0} -dc FILE | hypercache copy - DESTINATION")]
    Compressed(&'static str),
    #[error(
        "has format version {0}, and this release reads version {VERSION}; use a later release"
    )]
    Newer(u32),
    #[error("is empty")]
    Empty,
    #[error("is torn: it ends before its last block")]
    Torn,
    #[error("is damaged: the block at byte {0} fails its check")]
    Damaged(u64),
    #[error("is damaged: more data follows its last block")]
    Overlong,
    #[error("does not exist; for a server, write http:// or redis:// before its address")]
    Missing,
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
}

impl From<io::Error> for Flaw {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Self::Torn,
            ErrorKind::NotFound => Self::Missing,
            _ => Self::Unreadable(error),
        }
    }
}

/// Reads and verifies the blocks of a backup.
struct Blocks<R> {
    input: R,
    /// How many bytes have been verified.
    offset: u64,
    checksum: u64,
    payload: Vec<u8>,
}

impl<R: Read> Blocks<R> {
    fn start(mut input: R) -> Result<Self, Flaw> {
        let mut magic = Vec::new();
        input
            .by_ref()
            .take(MAGIC.len() as u64)
            .read_to_end(&mut magic)?;
        if magic.is_empty() {
            return Err(Flaw::Empty);
        } else if magic.starts_with(b"REDIS") || magic.starts_with(b"VALKEY") {
            return Err(Flaw::RedisDump);
        } else if let Some((name, _)) = COMPRESSORS.iter().find(|(_, own)| magic.starts_with(own)) {
            return Err(Flaw::Compressed(name));
        } else if !MAGIC.starts_with(&magic) {
            return Err(Flaw::Foreign);
        }
        match u32::from_le_bytes(array(&mut input)?) {
            VERSION => Ok(Self {
                input,
                offset: (MAGIC.len() + size_of::<u32>()) as u64,
                checksum: VERSION.into(),
                payload: Vec::new(),
            }),
            version => Err(Flaw::Newer(version)),
        }
    }

    /// The records of the next block; `None` after the last.
    fn next(&mut self) -> Result<Option<Vec<record::Record<'_>>>, Flaw> {
        let damaged = Flaw::Damaged(self.offset);
        let length = u32::from_le_bytes(array(&mut self.input)?);
        // Checked first, so that a damaged length does not have gigabytes read into memory.
        if u32::from_le_bytes(array(&mut self.input)?) != !length {
            return Err(damaged);
        }
        self.payload.clear();
        self.input
            .by_ref()
            .take(length.into())
            .read_to_end(&mut self.payload)?;
        self.checksum = xxh3_64_with_seed(&self.payload, self.checksum);
        if u64::from_le_bytes(array(&mut self.input)?) != self.checksum {
            return Err(damaged);
        }
        self.offset += u64::from(length) + 16;
        match length {
            0 if self.input.read(&mut [0])? > 0 => Err(Flaw::Overlong),
            0 => Ok(None),
            _ => record::decode(&self.payload)
                .collect::<Result<_, _>>()
                .map(Some)
                .map_err(|_| damaged),
        }
    }
}

fn array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

/// Reads the members of a gzip file. Like gzip, it ignores zeros after them, as from a block device.
struct Gunzip<R>(Option<GzDecoder<R>>);

impl<R: io::BufRead> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let read = member.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            match member.get_mut().fill_buf()?.first() {
                None => break,
                Some(0) => member.get_mut().consume(1),
                Some(_) => self.0 = self.0.take().map(|it| GzDecoder::new(it.into_inner())),
            }
        }
        Ok(0)
    }
}

/// The contents decide, not the name: a pipe has none.
fn decompressed(mut file: File) -> io::Result<Box<dyn Read>> {
    let mut magic = Vec::new();
    (&mut file)
        .take(GZIP_MAGIC.len() as u64)
        .read_to_end(&mut magic)?;
    let is_gzip = magic == GZIP_MAGIC;
    let input = BufReader::new(io::Cursor::new(magic).chain(file));
    Ok(match is_gzip {
        true => Box::new(Gunzip(Some(GzDecoder::new(input)))),
        false => Box::new(input),
    })
}

pub struct Reader {
    name: String,
    blocks: Blocks<Box<dyn Read>>,
    /// Without compression. `None` for a stream.
    bytes: Option<u64>,
}

impl Reader {
    /// Verifies the whole file, so that nothing of a damaged one is restored.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        Self::new(path.display().to_string(), File::open(path))
    }

    /// A pipe can only be verified block by block, while it is restored.
    pub fn of_standard_input() -> Result<Self, Failure> {
        if io::stdin().is_terminal() {
            return Err(Failure::Usage(
                "standard input is a terminal; redirect a backup to it".into(),
            ));
        }
        let input = io::stdin().as_fd().try_clone_to_owned().map(File::from);
        Self::new("standard input".into(), input)
    }

    fn new(name: String, file: io::Result<File>) -> Result<Self, Failure> {
        let start = || {
            let mut file = file?;
            let mut bytes = None;
            if file.metadata()?.is_file() {
                let start = file.stream_position()?;
                let mut blocks = Blocks::start(decompressed(file.try_clone()?)?)?;
                while blocks.next()?.is_some() {}
                bytes = Some(blocks.offset);
                file.seek(io::SeekFrom::Start(start))?;
            }
            Ok((Blocks::start(decompressed(file)?)?, bytes))
        };
        match start() {
            Ok((blocks, bytes)) => Ok(Self {
                name,
                blocks,
                bytes,
            }),
            Err(flaw) => Err(refused(&name, &flaw)),
        }
    }

    pub fn read(&mut self, filter: &Filter, feed: &mut Feed<'_>) -> Result<(), Failure> {
        while let Some(records) = self
            .blocks
            .next()
            .map_err(|flaw| refused(&self.name, &flaw))?
        {
            check_interrupt()?;
            for record in records {
                if filter.matches(&record.namespace, &record.key) {
                    feed.item(record.into_owned())?;
                }
            }
            if let Some(bytes) = self.bytes {
                feed.report
                    .progress(self.blocks.offset as f64 / bytes as f64);
            }
        }
        Ok(())
    }
}

fn refused(name: &str, flaw: &Flaw) -> Failure {
    Failure::Failed(format!("{name} {flaw}"))
}

enum Output {
    Plain(File),
    Gzip(Box<GzEncoder<File>>),
}

impl Output {
    /// A name that ends in `.gz` asks for compression.
    fn new(name: &str, file: File) -> Self {
        match name.ends_with(".gz") {
            // The workers take turns at the file, so a higher level would slow the whole copy.
            true => Self::Gzip(GzEncoder::new(file, Compression::fast()).into()),
            false => Self::Plain(file),
        }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.write_all(bytes),
            Self::Gzip(encoder) => encoder.write_all(bytes),
        }
    }

    fn finish(self) -> io::Result<File> {
        match self {
            Self::Plain(file) => Ok(file),
            Self::Gzip(encoder) => encoder.finish(),
        }
    }
}

pub struct Writer {
    name: String,
    output: Output,
    /// `None` for a stream.
    draft: Option<Draft>,
    checksum: u64,
    payload: Vec<u8>,
}

/// A file that gets its name only once it is whole. It is removed if it is dropped before that.
struct Draft {
    path: PathBuf,
    final_path: PathBuf,
    overwrites: bool,
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Draft {
    fn publish(&self, file: &File) -> io::Result<()> {
        file.sync_all()?;
        if !self.overwrites && self.final_path.exists() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        fs::rename(&self.path, &self.final_path)?;
        // Makes the name durable. Some file systems cannot, and a folder may be unreadable.
        if let Some(folder) = std::path::absolute(&self.final_path)?.parent() {
            let _ = File::open(folder).and_then(|folder| folder.sync_all());
        }
        Ok(())
    }
}

impl Writer {
    pub fn create(path: &Path, overwrites: bool) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let final_path = match fs::metadata(path) {
            // A device or a pipe is written to, not replaced.
            Ok(found) if !found.is_file() => {
                return Self::new(name, File::options().write(true).open(path), None);
            }
            Ok(_) if !overwrites => {
                return Err(Failure::Usage(format!(
                    "{name} exists; --overwrite replaces it"
                )));
            }
            // A symbolic link stays one.
            _ => path.canonicalize().unwrap_or_else(|_| path.to_owned()),
        };
        let mut path = final_path.clone().into_os_string();
        path.push(format!(".{:08x}.partial", crate::runtime::random() as u32));
        // Values may be secrets.
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        let draft = file.is_ok().then(|| Draft {
            path: path.into(),
            final_path,
            overwrites,
        });
        Self::new(name, file, draft)
    }

    pub fn to_standard_output() -> Result<Self, Failure> {
        if io::stdout().is_terminal() {
            return Err(Failure::Usage(
                "standard output is a terminal; redirect it to a file".into(),
            ));
        }
        let output = io::stdout().as_fd().try_clone_to_owned().map(File::from);
        Self::new("standard output".into(), output, None)
    }

    fn new(name: String, output: io::Result<File>, draft: Option<Draft>) -> Result<Self, Failure> {
        let head = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        let output = output.map(|file| Output::new(&name, file));
        let output = output.and_then(|mut output| output.write_all(&head).map(|()| output));
        Ok(Self {
            output: output.map_err(|error| unwritable(&name, &error))?,
            name,
            draft,
            checksum: VERSION.into(),
            payload: Vec::new(),
        })
    }

    pub fn write(&mut self, items: &[Item]) -> Result<(), Failure> {
        for item in items {
            item.encode(&mut self.payload);
            if self.payload.len() >= BATCH_BYTES_MAX {
                self.write_block()?;
            }
        }
        Ok(())
    }

    fn write_block(&mut self) -> Result<(), Failure> {
        let mut write = || {
            let length = u32::try_from(self.payload.len()).map_err(io::Error::other)?;
            self.checksum = xxh3_64_with_seed(&self.payload, self.checksum);
            self.payload.extend(self.checksum.to_le_bytes());
            self.output
                .write_all([length, !length].map(u32::to_le_bytes).as_flattened())?;
            self.output.write_all(&self.payload)
        };
        let written = write();
        self.payload.clear();
        written.map_err(|error| unwritable(&self.name, &error))
    }

    /// Ends a backup that lacks keys, under a name that says so. Returns the name.
    pub fn finish_incomplete(mut self) -> Result<String, Failure> {
        if let Some(draft) = &mut self.draft {
            draft.final_path.clone_from(&draft.path);
            draft.final_path.set_extension("incomplete");
            self.name = draft.final_path.display().to_string();
        }
        let name = self.name.clone();
        self.finish().map(|()| name)
    }

    /// Ends the backup. Without this, readers refuse what was written.
    pub fn finish(mut self) -> Result<(), Failure> {
        if !self.payload.is_empty() {
            self.write_block()?;
        }
        self.write_block()?;
        let publish = |file| self.draft.map_or(Ok(()), |draft| draft.publish(&file));
        let published = self.output.finish().and_then(publish);
        published.map_err(|error| unwritable(&self.name, &error))
    }
}

fn unwritable(name: &str, error: &io::Error) -> Failure {
    Failure::Failed(format!("cannot write {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::UnixMs;
    use crate::keyspace::record::Record;
    use crate::namespace::Namespace;

    /// The example of docs/reference/backup-format.md. Files of version 1 must stay readable.
    const EXAMPLE: &[u8] = b"HCBACKUP\x01\0\0\0\
        \x24\0\0\0\xdb\xff\xff\xff\
        \0\x04\x06\0\x01\0\0\0\x05\0\0\0\0\xd8\xc3\x2c\xbb\x03\0\0shopk\x01\x04\x07\0\0\0hello\
        \xf7\xa8\x70\xd5\x7d\x2c\xbb\x40\
        \0\0\0\0\xff\xff\xff\xff\xdf\x44\xbc\x3c\x73\x53\x5e\x57";

    fn item() -> Item {
        Record {
            value: b"hello".into(),
            attributes: b"\x01\x04\x07\0\0\0".into(),
            expires_at: Some(UnixMs(4_102_444_800_000)),
            ..Record::of_key(Namespace::parse(b"shop").unwrap(), b"k")
        }
    }

    fn items_of(file: &[u8]) -> Result<Vec<Item>, Flaw> {
        let (mut blocks, mut items) = (Blocks::start(file)?, Vec::new());
        while let Some(records) = blocks.next()? {
            items.extend(records.into_iter().map(Record::into_owned));
        }
        Ok(items)
    }

    #[test]
    fn version_1_is_written_and_read_as_documented() {
        let (mut pipe, output) = io::pipe().unwrap();
        let output = File::from(std::os::fd::OwnedFd::from(output));
        let mut writer = Writer::new("pipe".into(), Ok(output), None).unwrap();
        writer.write(&[item()]).unwrap();
        writer.finish().unwrap();
        let mut written = Vec::new();
        pipe.read_to_end(&mut written).unwrap();
        assert_eq!(written, EXAMPLE);
        assert_eq!(items_of(EXAMPLE).unwrap(), [item()]);
    }

    #[test]
    fn a_file_cut_anywhere_is_torn() {
        assert!(matches!(items_of(b""), Err(Flaw::Empty)));
        for length in 1..EXAMPLE.len() {
            assert!(
                matches!(items_of(&EXAMPLE[..length]), Err(Flaw::Torn)),
                "{length}"
            );
        }
    }

    #[test]
    fn any_changed_bit_and_any_added_byte_is_noticed() {
        for bit in 0..EXAMPLE.len() * 8 {
            let mut file = EXAMPLE.to_vec();
            file[bit / 8] ^= 1 << (bit % 8);
            assert!(items_of(&file).is_err(), "{bit}");
        }
        assert!(matches!(
            items_of(&[EXAMPLE, b"x"].concat()),
            Err(Flaw::Overlong)
        ));
    }

    #[test]
    fn gzip_may_have_several_members_and_padding() {
        let mut file = Vec::new();
        for part in EXAMPLE.chunks(20) {
            GzEncoder::new(&mut file, Compression::fast())
                .write_all(part)
                .unwrap();
        }
        file.resize(1 << 10, 0);
        let read = |file: &[u8]| {
            let mut plain = Vec::new();
            Gunzip(Some(GzDecoder::new(file)))
                .read_to_end(&mut plain)
                .map(|_| plain)
        };
        assert_eq!(read(&file).unwrap(), EXAMPLE);
        file.push(1);
        assert!(read(&file).is_err());
    }

    #[test]
    fn a_lost_block_is_noticed() {
        let (head, end) = (&EXAMPLE[..12], &EXAMPLE[EXAMPLE.len() - 16..]);
        assert!(matches!(
            items_of(&[head, end].concat()),
            Err(Flaw::Damaged(12))
        ));
    }
}
