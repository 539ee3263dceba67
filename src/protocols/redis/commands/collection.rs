//! What the commands on hashes, lists, sets and sorted sets have in common.

use std::collections::HashSet;
use std::fmt::Display;
use std::ops::Range;

use crate::budget::RESPONSES_BYTES_MAX;
use crate::cluster::rng::Rng;
use crate::collections::{Collection, Editor, Element, Finder, Kind, patch::Head, score};
use crate::commands::Event;
use crate::commands::change::{LOCK_BYTES_MAX, Made, Present};
use crate::keyspace::glob::KeyFilter;
use crate::keyspace::scan::check_pattern;
use crate::redis::execution::long_reply::{LongReply, PushElement};
use crate::redis::execution::procedure::elsewhere;
use crate::redis::execution::procedure::{Item, Keys};
use crate::redis::execution::{Decision, Lookup};
use crate::redis::parser::{self, Args};
use crate::redis::reply::{
    Error, Resp, push_array, push_bulk, push_integer, push_length, push_no_array, push_null,
};
use crate::redis::table;
use crate::store::Attributes;
use crate::telemetry::refusals::Refusal;

/// The limit on the length of a MATCH pattern times the size of the collection.
const COMPARISONS_MAX: usize = 1 << 28;

/// Fewer than 1/N of the elements are drawn one by one, and more in one pass.
const SPARSE_SHARE: usize = 1024;
/// So many elements show what share of a run of over so many bytes is names.
const MEASURED_MAX: usize = 64;
const MEASURED_BYTES_MIN: usize = 256 << 10;
/// A draw holds at most so many elements at once.
const DRAWN_MAX: usize = 1 << 18;
/// About how many elements a step of a scan returns at least, whatever COUNT says.
const SCAN_COUNT_MIN: u64 = 256;
/// A cursor is the next of the hashes of names, which have 32 bits.
const HASHES: u64 = 1 << 32;

/// The result of a command that writes.
pub type Changed = Result<Decision<'static>, Error>;

/// The result of a command that only reads.
pub type Replied = Result<(), Error>;

/// The collection in an item. That of a missing key is empty.
#[inline]
pub fn open(present: Option<Present<'_>>, kind: Kind) -> Result<Collection<'_>, Error> {
    match present {
        None => Ok(Collection::empty(kind)),
        Some(known) if known.attributes.collection() == Some(kind as u8) => match known.rope {
            Some(rope) => Ok(rope.whole()),
            None => Collection::parse(kind, known.value).ok_or_else(|| match known.is_stub() {
                true => elsewhere(),
                false => Error::wrong_type(),
            }),
        },
        Some(_) => Err(Error::wrong_type()),
    }
}

/// The collection in a command's key.
#[inline]
pub fn open_key<'a>(lookup: &Lookup<'a>, kind: Kind) -> Result<Collection<'a>, Error> {
    open(lookup.present, kind)
}

/// The write that applies the edits. The key keeps its expiry, and goes with its last element.
pub fn edited(lookup: &Lookup<'_>, editor: Editor<'_>) -> Changed {
    if !editor.has_edits() {
        return Ok(None);
    }
    check_size(lookup, editor.kind(), editor.size())?;
    holding(lookup, editor.kind(), editor.finish())
}

fn check_size(lookup: &Lookup<'_>, kind: Kind, bytes: usize) -> Replied {
    let limit = lookup.moment.collection_bytes_max;
    if bytes as u64 > limit && lookup.present.is_none_or(|old| bytes > old.size()) {
        return Err(Error::new(format!(
            "the {} would have {bytes} bytes, more than {limit}; nothing was changed: see HYPERCACHE_COLLECTION_LIMIT",
            kind.name()
        )).refused(Refusal::CollectionLimit));
    }
    Ok(())
}

/// The write that makes `value` the key's collection.
pub fn holding(lookup: &Lookup<'_>, kind: Kind, value: Option<Vec<u8>>) -> Changed {
    let Some(value) = value else {
        return Ok(Some(Made::default()));
    };
    let bytes = Head::of(&value).map_or(value.len(), |head| head.size);
    check_size(lookup, kind, bytes)?;
    let attributes = lookup
        .present
        .map_or(Attributes::NONE, |old| old.attributes);
    let mut attributes = attributes.as_collection(kind as u8);
    // What a script left as small as a lock must not take the room of locks once it has grown.
    if bytes > LOCK_BYTES_MAX && Attributes::of(&attributes).is_kept() {
        attributes = Attributes::of(&attributes)
            .with_protection(Attributes::NONE)
            .into_owned();
    }
    Ok(Some(Made {
        value: Some(value.into()),
        attributes: attributes.into(),
        expires_at: lookup.expires_at(),
        ..Made::default()
    }))
}

/// Checks the type of a key whose elements need not be here.
pub fn check_type(item: Option<&Item>, kind: Kind) -> Replied {
    match item.map(|item| item.present().attributes.collection()) {
        Some(found) if found != Some(kind as u8) => Err(Error::wrong_type()),
        _ => Ok(()),
    }
}

/// What the sources of a command hold.
pub type Sources<'a> = [Option<Present<'a>>];

/// Reads the keys in the arguments `sources`, and calls `run` with them.
pub async fn with_sources<T>(
    keys: &mut Keys<'_>,
    sources: Vec<usize>,
    run: impl FnOnce(&Sources<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let items = keys.read(sources).await?;
    run(&Vec::from_iter(
        items.iter().map(|it| it.as_ref().map(Item::present)),
    ))
}

/// Parses an integer. Like Redis, it refuses leading zeros.
pub fn integer(text: &[u8]) -> Result<i64, Error> {
    match text {
        [b'0', _, ..] | [b'-', b'0', ..] => Err(Error::not_an_integer()),
        _ => parser::integer(text),
    }
}

/// Parses an integer that can be negated.
pub fn signed_count(text: &[u8]) -> Result<i64, Error> {
    match integer(text)? {
        i64::MIN => Err(Error::new(format!(
            "value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        ))),
        count => Ok(count),
    }
}

/// Parses an integer of at least `least`, or fails with `message`.
pub fn at_least(least: usize, text: &[u8], message: &'static str) -> Result<usize, Error> {
    let number = integer(text).ok().and_then(|it| usize::try_from(it).ok());
    (number.filter(|&number| number >= least)).ok_or_else(|| Error::new(message))
}

/// The optional count of SPOP, LPOP, ZPOPMIN and their like.
pub fn pop_count(args: Args<'_>) -> Result<Option<usize>, Error> {
    match args.len() {
        2 => Ok(None),
        3 => at_least(0, args.get(2), "value is out of range, must be positive").map(Some),
        _ => Err(Error::syntax()),
    }
}

/// The error for too many arguments, or for a pair that lacks its second half.
pub fn wrong_arity(args: Args<'_>) -> Error {
    let name = args.get(0).to_ascii_lowercase();
    let name = name.escape_ascii();
    Error::new(format!("wrong number of arguments for '{name}' command"))
}

/// The start of an argument, to name it in an error.
pub fn quoted(argument: &[u8]) -> impl Display {
    argument[..argument.len().min(128)].escape_ascii()
}

/// Whether an argument is this keyword.
pub fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Which of two keywords an argument is: `false` for the first.
pub fn either(argument: &[u8], [first, second]: [&str; 2]) -> Result<bool, Error> {
    match is(argument, first) || is(argument, second) {
        true => Ok(is(argument, second)),
        false => Err(Error::syntax()),
    }
}

/// Those of the `arguments` that repeat no earlier one.
pub fn distinct(args: Args<'_>, arguments: Range<usize>) -> Vec<usize> {
    let mut seen = HashSet::new();
    arguments.filter(|&it| seen.insert(args.get(it))).collect()
}

/// The indexes from `first` to `last`, inclusive. Negative ones count from the end.
pub fn indexes(first: i64, last: i64, len: usize) -> Range<usize> {
    let place = |index: i64| if index < 0 { index + len as i64 } else { index };
    let end = place(last).saturating_add(1).max(0);
    place(first).max(0) as usize..end as usize
}

pub fn push_count(out: &mut Vec<u8>, count: usize) {
    push_integer(out, count as i64);
}

/// A reply that is only a number.
pub fn count_reply(count: usize) -> Vec<u8> {
    let mut reply = Vec::new();
    push_count(&mut reply, count);
    reply
}

pub fn push_optional(out: &mut Vec<u8>, bytes: Option<&[u8]>, resp: Resp) {
    match bytes {
        Some(bytes) => push_bulk(out, bytes),
        None => push_null(out, resp),
    }
}

/// Begins a set, which in RESP2 is an array.
pub fn push_set(out: &mut Vec<u8>, length: usize, resp: Resp) {
    push_length(out, if resp == Resp::V3 { b'~' } else { b'*' }, length);
}

/// Writes a double, which in RESP2 is a bulk string.
pub fn push_score(out: &mut Vec<u8>, score: f64, resp: Resp) {
    let mut buffer = [0; 32];
    let text = score::text(score, &mut buffer);
    match resp {
        Resp::V2 => push_bulk(out, text),
        Resp::V3 => {
            out.push(b',');
            out.extend_from_slice(text);
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// How elements are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    Names,
    Values,
    /// Each name is followed by its value or score.
    Flat,
    /// Each name and its value or score form an array.
    Pairs,
}

impl Layout {
    /// The layout of most commands with WITHSCORES or WITHVALUES.
    pub fn of(with_values: bool, resp: Resp) -> Self {
        match (with_values, resp) {
            (false, _) => Self::Names,
            (true, Resp::V2) => Self::Flat,
            (true, Resp::V3) => Self::Pairs,
        }
    }

    /// Begins the array of `count` elements.
    pub fn begin(self, out: &mut Vec<u8>, count: usize) {
        push_array(out, if self == Self::Flat { 2 * count } else { count });
    }

    #[inline]
    pub fn push(self, out: &mut Vec<u8>, element: Element<'_>, kind: Kind, resp: Resp) {
        if self == Self::Pairs {
            push_array(out, 2);
        }
        if self != Self::Values {
            push_bulk(out, element.name);
        }
        match (self, kind) {
            (Self::Names, _) => {}
            (_, Kind::SortedSet) => push_score(out, element.score(), resp),
            _ => push_bulk(out, element.value),
        }
    }

    /// Ends a reply with a run of the key's elements, after the head that `begin` makes of their number.
    #[inline]
    pub fn reply_as(
        self,
        lookup: &Lookup<'_>,
        (run, from_back): (Collection<'_>, bool),
        out: &mut Vec<u8>,
        begin: impl FnOnce(&mut Vec<u8>, usize),
    ) -> Replied {
        let (resp, bytes) = (lookup.resp, self.check_run(run, run.len())?);
        if let Some(end) = lookup.reply_end
            && let Some(elements) = end.snapshot(run, bytes)
        {
            let (left, push) = (elements.whole().len(), self.as_function());
            begin(out, left);
            end.long.set(Some(Box::new(LongReply {
                elements,
                left,
                from_back,
                push,
                resp,
            })));
            return Ok(());
        }
        begin(out, run.len());
        for element in run.iter_from(from_back) {
            self.push(out, element, run.kind(), resp);
        }
        Ok(())
    }

    /// The same for an array.
    pub fn reply(
        self,
        lookup: &Lookup<'_>,
        run: Collection<'_>,
        from_back: bool,
        out: &mut Vec<u8>,
    ) -> Replied {
        self.reply_as(lookup, (run, from_back), out, |out, len| {
            self.begin(out, len)
        })
    }

    fn as_function(self) -> PushElement {
        match self {
            Self::Names => |out, it, kind, resp| Self::Names.push(out, it, kind, resp),
            Self::Values => |out, it, kind, resp| Self::Values.push(out, it, kind, resp),
            Self::Flat => |out, it, kind, resp| Self::Flat.push(out, it, kind, resp),
            Self::Pairs => |out, it, kind, resp| Self::Pairs.push(out, it, kind, resp),
        }
    }

    /// Estimates the size of the reply with `count` elements of a run, before it is built.
    ///
    /// # Errors
    ///
    /// If no connection may hold that.
    #[inline]
    pub fn check_run(self, run: Collection<'_>, count: usize) -> Result<usize, Error> {
        let (Collection::Rope(_), len @ 1..) = (run, run.len()) else {
            return Ok(0);
        };
        let step = len.div_ceil(MEASURED_MAX);
        let mut bytes = run.bytes();
        if matches!(self, Self::Names | Self::Values)
            && run.kind().has_values()
            && bytes / len * count.min(len) > MEASURED_BYTES_MIN
        {
            let some = (0..len).step_by(step).filter_map(|index| run.get(index));
            let names = bytes.min(step * some.map(|it| it.name.len()).sum::<usize>());
            bytes = if self == Self::Names {
                names
            } else {
                bytes - names
            };
        }
        check_reply_size((bytes / len + b"$0\r\n\r\n".len()) * count.min(len))
    }

    /// Writes a run of elements as an array.
    pub fn push_all(self, out: &mut Vec<u8>, run: Collection<'_>, from_back: bool, resp: Resp) {
        self.begin(out, run.len());
        for element in run.iter_from(from_back) {
            self.push(out, element, run.kind(), resp);
        }
    }
}

/// Passes the size of a reply on, unless no connection may hold it.
pub fn check_reply_size(bytes: usize) -> Result<usize, Error> {
    if bytes <= RESPONSES_BYTES_MAX {
        return Ok(bytes);
    }
    Err(Error::new(format!(
        "the reply would have about {bytes} bytes, more than {RESPONSES_BYTES_MAX}; read the key in parts, with HSCAN, SSCAN, ZSCAN or smaller ranges"
    )).refused(Refusal::BufferLimit))
}

/// Limits a reply that can repeat elements.
pub fn check_reply(lookup: &Lookup<'_>, bytes: usize) -> Replied {
    let limit = lookup.moment.work_bytes_max();
    match bytes <= limit {
        true => Ok(()),
        false => Err(Error::new(format!("the reply would exceed {limit} bytes"))),
    }
}

/// Writes an array with an answer for each argument after the key.
pub fn push_each<'a>(
    lookup: &Lookup<'_>,
    collection: Collection<'a>,
    out: &mut Vec<u8>,
    push: impl Fn(&mut Vec<u8>, Option<Element<'a>>),
) -> Replied {
    let start = out.len();
    push_array(out, lookup.args.len() - 2);
    let finder = Finder::new(collection, lookup.args.len() - 2);
    for name in lookup.args.from(2) {
        push(out, finder.find(name));
        check_reply(lookup, out.len() - start)?;
    }
    Ok(())
}

/// Removes the elements that the arguments after the key name, and replies with their number.
pub fn remove<'a>(args: Args<'_>, collection: Collection<'a>, out: &mut Vec<u8>) -> Editor<'a> {
    let mut editor = Editor::new(collection);
    push_count(out, editor.remove_named(args.from(2)));
    editor
}

/// One element at random.
pub fn pick(collection: Collection<'_>, seed: u64) -> Option<Element<'_>> {
    collection.get(Rng::new(seed).below(collection.len()))
}

/// Visits `count` distinct elements at random, or all if there are fewer.
pub fn sample<'a>(
    collection: Collection<'a>,
    count: usize,
    seed: u64,
    mut visit: impl FnMut(Element<'a>),
) {
    let mut rng = Rng::new(seed);
    if count == 1 {
        return pick(collection, seed).into_iter().for_each(visit);
    }
    if count < collection.len() / SPARSE_SHARE {
        let mut seen = HashSet::new();
        let indexes = std::iter::repeat_with(|| rng.below(collection.len()));
        let distinct = indexes.filter(|&index| seen.insert(index)).take(count);
        return distinct
            .filter_map(|index| collection.get(index))
            .for_each(visit);
    }
    let mut left = count.min(collection.len());
    let mut picked = Vec::with_capacity(left.min(DRAWN_MAX));
    for element in collection.iter() {
        if rng.below(collection.len() - element.at.index) < left {
            picked.push(element);
            left -= 1;
            if left == 0 || picked.len() == DRAWN_MAX {
                rng.shuffle(&mut picked);
                picked.drain(..).for_each(&mut visit);
            }
        }
    }
}

/// The options of HRANDFIELD, SRANDMEMBER and ZRANDMEMBER.
pub struct Draw {
    /// A negative count allows repeats.
    count: Option<i64>,
    with_values: bool,
}

impl Draw {
    /// `keyword` is the option that asks for values, if the command has one.
    pub fn parse(args: Args<'_>, keyword: Option<&str>) -> Result<Self, Error> {
        if keyword.is_none() && args.len() > 3 {
            return Err(Error::syntax());
        }
        let count = args.from(2).next().map(signed_count).transpose()?;
        let with_values = match args.len() {
            ..=3 => false,
            4 if keyword.is_some_and(|keyword| is(args.get(3), keyword)) => true,
            _ => return Err(Error::syntax()),
        };
        if with_values && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
            return Err(Error::new("value is out of range"));
        }
        Ok(Self { count, with_values })
    }

    pub fn reply(&self, lookup: &Lookup<'_>, from: Collection<'_>, out: &mut Vec<u8>) -> Replied {
        let (kind, resp) = (from.kind(), lookup.resp);
        let layout = Layout::of(self.with_values, resp);
        let Some(count) = self.count else {
            let picked = pick(from, lookup.seed);
            push_optional(out, picked.map(|element| element.name), resp);
            return Ok(());
        };
        let size = count.unsigned_abs() as usize;
        if count >= -1 || from.is_empty() {
            layout.check_run(from, size)?;
            layout.begin(out, size.min(from.len()));
            sample(from, size, lookup.seed, |it| {
                layout.push(out, it, kind, resp)
            });
            return Ok(());
        }
        check_reply(lookup, size.saturating_mul(b"$0\r\n\r\n".len()))?;
        let (mut rng, start) = (Rng::new(lookup.seed), out.len());
        let is_long_rope = matches!(from, Collection::Rope(_)) && from.len() > DRAWN_MAX;
        let all = (size >= from.len() / SPARSE_SHARE && !is_long_rope)
            .then(|| Vec::from_iter(from.iter()));
        layout.begin(out, size);
        for _ in 0..size {
            let index = rng.below(from.len());
            let drawn = all
                .as_ref()
                .map_or_else(|| from.get(index), |all| Some(all[index]));
            drawn
                .into_iter()
                .for_each(|element| layout.push(out, element, kind, resp));
            check_reply(lookup, out.len() - start)?;
        }
        Ok(())
    }
}

/// Parses the cursor of HSCAN, SSCAN or ZSCAN.
pub fn cursor(args: Args<'_>) -> Result<u64, Error> {
    let cursor = str::from_utf8(args.get(2)).ok();
    let cursor = cursor.and_then(|cursor| cursor.parse::<u64>().ok());
    cursor.ok_or_else(|| Error::new("invalid cursor"))
}

/// Whether an option of a scan is NOVALUES or NOSCORES. `scanned` is `None` for SCAN.
///
/// # Errors
///
/// If it belongs to the scan of another type.
pub fn asks_for_names(option: &[u8], scanned: Option<Kind>) -> Result<bool, Error> {
    let (kind, refusal) = match option {
        name if is(name, "NOVALUES") => (Kind::Hash, "NOVALUES option can only be used in HSCAN"),
        name if is(name, "NOSCORES") => {
            (Kind::SortedSet, "NOSCORES option can only be used in ZSCAN")
        }
        _ => return Ok(false),
    };
    match scanned == Some(kind) {
        true => Ok(true),
        false => Err(Error::new(refusal)),
    }
}

/// HSCAN, SSCAN and ZSCAN. Up to a page they return everything at once. Beyond it a step takes
/// a range of the names' hashes, which is the same on every replica and whatever is written meanwhile.
pub fn scan(
    lookup: &Lookup<'_>,
    cursor: u64,
    collection: Collection<'_>,
    out: &mut Vec<u8>,
) -> Replied {
    let (args, kind, mut filter) = (lookup.args, collection.kind(), None);
    let is_whole = lookup
        .present
        .is_none_or(|it| it.size() as u64 <= lookup.moment.page_bytes_max());
    let (mut wanted, mut pattern_len) = (SCAN_COUNT_MIN, 0);
    let mut layout = Layout::of(kind.has_values(), Resp::V2);
    // Redis ignores the options for a missing key.
    let mut options = args.from(3).filter(|_| !collection.is_empty());
    while let Some(option) = options.next() {
        if asks_for_names(option, Some(kind))? {
            layout = Layout::Names;
            continue;
        }
        match options.next() {
            Some(count) if is(option, "COUNT") && integer(count)? > 0 => {
                wanted = SCAN_COUNT_MIN.max(integer(count)?.unsigned_abs())
            }
            Some(pattern) if is(option, "MATCH") => {
                pattern_len = pattern_len.max(check_pattern(pattern)?.len());
                filter = (pattern != b"*").then(|| KeyFilter::Redis(pattern.to_vec()));
            }
            _ => return Err(Error::syntax()),
        }
    }
    let matches = |one: &Element<'_>| filter.as_ref().is_none_or(|it| it.matches(one.name));
    let (mut found, next) = match is_whole {
        true => (Vec::from_iter(collection.iter()), 0),
        false => {
            // A step has at most about a page of bytes.
            let most = HASHES.saturating_mul(lookup.moment.page_bytes_max())
                / collection.bytes().max(1) as u64;
            let width = HASHES.saturating_mul(wanted) / collection.len() as u64;
            let start = cursor.min(HASHES - 1);
            let end = HASHES.min(start + width.clamp(1, most.max(1)));
            (collection.with_hashes(start..end), end % HASHES)
        }
    };
    let bytes: usize = found.iter().map(|it| it.name.len() + it.value.len()).sum();
    if pattern_len * bytes > COMPARISONS_MAX {
        return Err(Error::new("the pattern is too long for a key of this size"));
    }
    found.retain(matches);
    push_array(out, 2);
    push_bulk(out, next.to_string().as_bytes());
    layout.begin(out, found.len());
    // Scores are strings here, also in RESP3.
    (found.into_iter()).for_each(|element| layout.push(out, element, kind, Resp::V2));
    Ok(())
}

/// LMPOP and ZMPOP. `ends` names the front and the back.
pub async fn pop_first(mut keys: Keys<'_>, kind: Kind, ends: [&str; 2]) -> Result<Vec<u8>, Error> {
    let args = keys.args();
    let end = at_least(1, args.get(1), "numkeys should be greater than 0")?.saturating_add(2);
    let from_back = either(args.get(end), ends)?;
    let has_count = args.len() > end + 2 && is(args.get(end + 1), "COUNT");
    let count = match has_count {
        true => at_least(1, args.get(end + 2), "count should be greater than 0")?,
        false => 1,
    };
    if args.len() != end + if has_count { 3 } else { 1 } {
        return Err(Error::syntax());
    }
    let sources = distinct(args, 2..end);
    for &argument in &sources {
        if sources.len() > 1 {
            // As a command of its own, so that an owner can run it.
            let words = [args.get(0), b"1", args.get(argument)]
                .into_iter()
                .chain(args.from(end));
            match keys.run(table::find, words).await? {
                reply if reply.starts_with(b"*2") => return Ok(reply),
                _ => continue,
            }
        }
        let pop = move |lookup: &Lookup<'_>| {
            let collection = open_key(lookup, kind)?;
            let (mut editor, mut reply) = (Editor::new(collection), Vec::new());
            let popped = collection.take(count, from_back);
            push_array(&mut reply, 2);
            push_bulk(&mut reply, lookup.args.get(argument));
            Layout::of(kind.has_values(), Resp::V3).reply(lookup, popped, from_back, &mut reply)?;
            editor.remove_all(popped);
            let events = match kind {
                Kind::List => [Event::Lpop, Event::Rpop],
                _ => [Event::Zpopmin, Event::Zpopmax],
            };
            Ok((
                edited(lookup, editor)?.map(|it| it.announcing(events[usize::from(from_back)])),
                (!popped.is_empty()).then_some(reply),
            ))
        };
        if let Some(reply) = keys.change(argument, pop).await? {
            return Ok(reply);
        }
    }
    let mut reply = Vec::new();
    push_no_array(&mut reply, keys.resp);
    Ok(reply)
}
