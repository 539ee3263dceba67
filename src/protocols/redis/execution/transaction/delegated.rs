//! A group on a large collection that this node lacks, as a [delegated](crate::redis::execution::delegation) change.
//!
//! The owner gets the parts that are left, each as a request of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Requests;
use super::flushes::Flushed;
use super::group::{Aborted, Access, Applied, Common, Group, Part, Progress};
use super::slot::{Guessed, Slot};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::Version;
use crate::cluster::pubsub::Messages;
use crate::lookups::Lookups;
use crate::namespace::Namespace;
use crate::redis::execution::command::{Run, Table};
use crate::redis::execution::delegation::{self, Delegated};
use crate::redis::execution::script::{Answers, Question, ReadSet, Restart, STAND_IN, Source};
use crate::redis::messaging::channels::Publisher;
use crate::redis::parser::ArgsBuffer;
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;

/// The flags of a key.
const IS_READ: u8 = 1;
const IS_STORED_FORM: u8 = 2;

/// The keys of the `first` request's database go by their names, as release 0.12.0 reads them.
fn put_keys<'k>(
    out: &mut Vec<u8>,
    first: &Namespace,
    keys: impl ExactSizeIterator<Item = (&'k [u8], bool)>,
) {
    out.extend((keys.len() as u32).to_le_bytes());
    for (stored, is_read) in keys {
        let (key, form) = first
            .key(stored)
            .map_or((stored, IS_STORED_FORM), |key| (key, 0));
        put_part(out, key);
        out.push(form | if is_read { IS_READ } else { 0 });
    }
}

fn read_keys(reader: &mut Reader<'_>, first: &Namespace) -> Result<Guessed, Malformed> {
    let count = reader.u32()?;
    let read = |_| {
        let (key, flags) = (reader.part()?, reader.u8()?);
        let stored = match flags & IS_STORED_FORM {
            0 => first.stored(key).into(),
            _ => key.into(),
        };
        Ok((stored, flags & IS_READ != 0))
    };
    (0..count).map(read).collect()
}

fn read_database(reader: &mut Reader<'_>) -> Result<Namespace, Malformed> {
    Namespace::parse(reader.part()?).ok_or(Malformed)
}

fn put_times(out: &mut Vec<u8>, times: &BTreeMap<u32, u64>) {
    out.extend((times.len() as u32).to_le_bytes());
    for (position, time) in times {
        out.extend(position.to_le_bytes());
        out.extend(time.to_le_bytes());
    }
}

fn read_times(reader: &mut Reader<'_>) -> Result<BTreeMap<u32, u64>, Malformed> {
    (0..reader.u32()?)
        .map(|_| Ok((reader.u32()?, reader.u64()?)))
        .collect()
}

/// No item has version zero.
fn seen_version(number: u64) -> Option<Version> {
    Version::new(number).filter(|_| number != 0)
}

/// Release 0.12.0 would keep a group to the slot that it finds in this place.
const ANY_SLOT: u32 = u32::MAX;

impl Slot {
    /// `databases` has that of each part, and at least one.
    fn put(&self, out: &mut Vec<u8>, databases: &[Namespace], flushed: Flushed) {
        out.extend(
            [ANY_SLOT, self.runs as u32, self.watched.len() as u32]
                .map(u32::to_le_bytes)
                .as_flattened(),
        );
        for (key, seen) in &self.watched {
            put_part(out, key);
            out.extend(seen.map_or(0, Version::get).to_le_bytes());
        }
        put_times(out, &self.times);
        let (first, keys) = (&databases[0], &self.known.keys[STAND_IN + 1..]);
        let is_plain = databases.iter().all(|it| it == first)
            && keys.iter().all(|it| first.key(&it.name).is_some())
            && self.known.answers.is_empty()
            && flushed.is_empty();
        // Release 0.12.0 refuses the other form, which begins with an empty name.
        if !is_plain {
            put_part(out, b"");
            out.extend(flushed.0.to_le_bytes());
            self.known.answers.put(out);
            out.extend((databases.len() as u32).to_le_bytes());
        }
        let named = &databases[..if is_plain { 1 } else { databases.len() }];
        named
            .iter()
            .for_each(|it| put_part(out, it.name().as_bytes()));
        put_keys(out, first, keys.iter().map(|key| (&*key.name, key.is_read)));
    }

    /// The last of the databases counts for all further parts.
    fn read(reader: &mut Reader<'_>) -> Result<(Self, Vec<Namespace>, Flushed), Malformed> {
        if reader.u32()? != ANY_SLOT {
            return Err(Malformed);
        }
        let runs = reader.u32()? as usize;
        let watched =
            (0..reader.u32()?).map(|_| Ok((reader.part()?.into(), seen_version(reader.u64()?))));
        let watched = watched.collect::<Result<_, _>>()?;
        let times = read_times(reader)?;
        let (mut known, mut flushed) = (ReadSet::default(), Flushed::default());
        let databases = match reader.part()? {
            b"" => {
                flushed = Flushed(u16::from_le_bytes(reader.array()?));
                known.answers = Answers::read(reader)?;
                (0..reader.u32()?)
                    .map(|_| read_database(reader))
                    .collect::<Result<_, _>>()?
            }
            name => vec![Namespace::parse(name).ok_or(Malformed)?],
        };
        read_keys(reader, databases.first().ok_or(Malformed)?)?
            .iter()
            .for_each(|(key, is_read)| _ = known.add(key, *is_read));
        let mut slot = Self::new(watched, known);
        (slot.runs, slot.times) = (runs, times);
        Ok((slot, databases, flushed))
    }
}

impl Group {
    fn first_database(&self) -> &Namespace {
        (self.common.requests).database(self.parts.first().map_or(0, |it| it.request))
    }

    pub(super) fn put_request(&self, out: &mut Vec<u8>) {
        let common = &self.common;
        let slot = self.slot.as_ref().map(|slot| slot.get());
        let kind = if slot.is_some() {
            Delegated::Slot
        } else {
            Delegated::Group
        };
        let moment = match &slot {
            Some(slot) if slot.memory.strong_count() > 0 => common.moment.tried(),
            _ => common.moment,
        };
        delegation::begin(out, kind, common.resp, &moment);
        if let Some(slot) = &slot {
            let later = self
                .parts
                .iter()
                .skip(1)
                .map(|it| common.requests.database(it.request));
            slot.put(
                out,
                &Vec::from_iter([self.first_database()].into_iter().chain(later).copied()),
                common.flushed,
            );
        }
        common.publisher.put(out);
        out.extend(common.seed.to_le_bytes());
        let watched = match self.access {
            Access::Watched(seen) => seen.map_or(0, Version::get),
            _ => u64::MAX,
        };
        out.extend(watched.to_le_bytes());
        let (scripts, mut sent) = (common.scripts.get(), Vec::new());
        for part in &self.parts[self.progress.get().done..] {
            let (command, args) = common.requests.get(part.request);
            let mut text = None;
            if let Run::Script(source) = command.run
                && let Source::Hash(hash) = source(args)
                && !sent.contains(&hash)
            {
                sent.push(hash);
                let alone = slot
                    .as_ref()
                    .and_then(|slot| Some(&*slot.script.as_ref()?.script.text));
                text = alone.or_else(|| scripts.get(&hash.to_ascii_lowercase())?.as_deref().ok());
            }
            put_part(out, text.unwrap_or_default());
            if slot.is_none() && matches!(command.run, Run::OnEachKey(..)) {
                let mut own = ArgsBuffer::default();
                let words = [args.get(0)]
                    .into_iter()
                    .chain(command.for_key(args, part.key).from(1));
                words.for_each(|word| own.push(word));
                delegation::put_args(out, own.get());
            } else {
                delegation::put_args(out, args);
            }
        }
    }

    /// The inverse of [`Group::put_request`].
    ///
    /// # Errors
    ///
    /// If the request is malformed.
    pub fn read(
        table: &'static Table,
        moment: Moment,
        resp: Resp,
        reader: &mut Reader<'_>,
    ) -> Result<Self, Malformed> {
        Self::read_parts(table, (moment, resp), (&[], Flushed::default()), reader)
    }

    fn read_parts(
        table: &'static Table,
        (moment, resp): (Moment, Resp),
        (databases, flushed): (&[Namespace], Flushed),
        reader: &mut Reader<'_>,
    ) -> Result<Self, Malformed> {
        let (publisher, seed) = (Publisher::read(reader)?, reader.u64()?);
        let access = match reader.u64()? {
            u64::MAX => Access::Change,
            seen => Access::Watched(seen_version(seen)),
        };
        let (mut requests, mut scripts) = (
            Requests::new(databases.first().copied().unwrap_or_default()),
            Vec::new(),
        );
        while !reader.0.is_empty() {
            let (text, (command, args)) =
                (reader.part()?, delegation::read_command(table, reader)?);
            if !text.is_empty() {
                scripts.push((args.get().get(1).to_ascii_lowercase(), Ok(text.into())));
            }
            databases
                .get(requests.count())
                .into_iter()
                .for_each(|it| requests.select(it));
            requests.push(command, args.get());
        }
        let parts = (0..requests.count()).map(|request| Part { request, key: 0 });
        let common = Arc::new(Common {
            seed,
            flushed,
            ..Common::new(Arc::new(requests), table, moment, resp, publisher)
        });
        common.scripts.get().extend(scripts);
        let mut group = Self::new(b"", access, &common);
        group.parts.extend(parts);
        // The node that has the client finds room for the replies.
        Ok(group)
    }

    /// [`Group::read`] for a group on several keys.
    ///
    /// # Errors
    ///
    /// If the request is malformed.
    pub fn read_in_slot(
        table: &'static Table,
        moment: Moment,
        resp: Resp,
        reader: &mut Reader<'_>,
    ) -> Result<Self, Malformed> {
        let (slot, databases, flushed) = Slot::read(reader)?;
        Ok(Self {
            slot: Some(slot.into()),
            ..Self::read_parts(table, (moment, resp), (&databases, flushed), reader)?
        })
    }

    pub(super) fn put_report(&self, out: &mut Vec<u8>) {
        if let Some(slot) = self.slot.as_ref().map(|slot| slot.get()) {
            out.push(slot.restart.map_or(0, |restart| 1 + restart as u8));
            put_times(out, &slot.times);
            put_keys(
                out,
                self.first_database(),
                slot.guessed.iter().map(|(key, is_read)| (&**key, *is_read)),
            );
        }
        let progress = self.progress.get();
        match &progress.aborted {
            None => out.push(0),
            Some(Aborted::KeyChanged) => out.push(1),
            Some(Aborted::Failed(error)) => {
                out.push(2);
                error.put(out);
            }
        }
        let mut published = progress.published.iter().peekable();
        for (number, reply) in progress.decided.iter().enumerate() {
            match reply {
                Ok(applied) => {
                    out.push(applied.existed.into());
                    put_part(out, &applied.reply);
                }
                Err(error) => {
                    out.push(2);
                    error.put(out);
                }
            }
            match published.next_if(|(of, _)| *of == number) {
                Some((_, messages)) => messages.write(out),
                None => Messages::default().write(out),
            }
        }
        // All parts have a reply then, so the reader cannot take this for one.
        if let (Some(slot), Some(Aborted::Failed(_))) = (&self.slot, &progress.aborted) {
            let slot = slot.get();
            out.extend((slot.working_bytes as u64).to_le_bytes());
            slot.questions.iter().for_each(|it| put_part(out, &it.0));
        } else if progress.decided.len() == self.parts.len() {
            for (position, lookups) in &progress.lookups {
                out.extend((*position as u32).to_le_bytes());
                lookups.put(out);
            }
        }
    }

    /// Makes the owner's decision this group's. Returns whether its write is to be made.
    pub(super) fn take_report(&self, report: &[u8]) -> bool {
        let progress = &mut *self.progress.get();
        self.begin_decision(progress);
        let applied = match self.read_report(progress, &mut Reader(report)) {
            Ok(None) => Ok(()),
            Ok(Some(Aborted::Failed(error))) => Err(error),
            Ok(changed) => {
                progress.aborted = changed;
                return false;
            }
            Err(Malformed) => {
                progress.decided.resize(
                    self.parts.len() - progress.done,
                    Err(delegation::unreadable()),
                );
                Err(delegation::unreadable())
            }
        };
        self.end_decision(progress, applied)
    }

    fn read_report(
        &self,
        progress: &mut Progress,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Aborted>, Malformed> {
        if let Some(mut slot) = self.slot.as_ref().map(|slot| slot.get()) {
            slot.restart = reader.u8()?.checked_sub(1).map(Restart::of_number);
            slot.times = read_times(reader)?;
            slot.questions.clear();
            // A transaction's declared keys are tracked already.
            if slot.script.is_some() || slot.runs > 0 {
                let read = slot
                    .known
                    .keys
                    .iter()
                    .skip(STAND_IN + 1)
                    .filter(|key| key.is_read);
                read.for_each(|key| self.common.reads.note_delegated(&key.name));
            }
            match read_keys(reader, self.first_database())? {
                guessed if guessed.is_empty() => {}
                guessed => slot.widen(guessed),
            }
        }
        let aborted = match reader.u8()? {
            0 => None,
            1 => Some(Aborted::KeyChanged),
            _ => Some(Aborted::Failed(Error::read(reader)?)),
        };
        for part in &self.parts[progress.done..] {
            let Ok(kind) = reader.u8() else { break };
            progress.decided.push(match kind {
                2 => Err(Error::read(reader)?),
                _ => Ok(Applied {
                    reply: reader.part()?.to_vec(),
                    existed: kind == 1,
                }),
            });
            let messages = Messages::read(reader)?;
            progress
                .published
                .extend((!messages.is_empty()).then_some((part.request, messages)));
        }
        if let (Some(slot), Some(Aborted::Failed(_))) = (&self.slot, &aborted) {
            let (mut slot, working_bytes) = (slot.get(), reader.u64()? as usize);
            if let Some(memory) = slot.memory.upgrade() {
                *memory.lacking.get() = Some(working_bytes);
            }
            while !reader.0.is_empty() {
                slot.questions.insert(Question(reader.part()?.into()));
            }
        }
        while aborted.is_none()
            && let (Ok(position), Some(lookups)) = (reader.u32(), Lookups::read(reader))
        {
            progress.lookups.push((position as usize, lookups));
        }
        Ok(aborted)
    }
}
