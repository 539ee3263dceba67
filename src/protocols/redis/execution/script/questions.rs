//! What a script asks of all nodes: which keys there are, and how many clients would get a message.
//!
//! A transaction cannot wait for that while it holds its keys. So a run guesses that there are none, and is not committed.
//! Its job then fetches the answers, and the script runs again. An answer may lack what has arrived since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::read_set::Name;
use crate::bytes::{Malformed, Reader, put_part};
use crate::cluster::pubsub::{self, Selection, Topic};
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::glob::matches_redis;
use crate::namespace::Namespace;
use crate::redis::cluster::scope::CensusScope;
use crate::redis::execution::command::ScanOptions;
use crate::redis::execution::listing::{Listing, Sample};
use crate::redis::execution::{Steps, Table, delegation};
use crate::redis::parser::{Args, ArgsBuffer};
use crate::redis::reply::Error;
use crate::store::Position;

/// How many keys a round of a script's listing looks at, whatever COUNT says. Each round asks all nodes.
pub const PAGE_KEYS: usize = 2000;

/// The most that the names of listed keys may take. Their tables take several times as much of the script's memory.
pub const LISTED_BYTES_MAX: usize = 16 << 20;

/// How often a transaction fetches answers.
const FETCHES_MAX: u32 = 16;

/// Each fetch takes so many times as many pages of a SCAN as the one before, so that a loop needs few runs.
const PAGES_GROWTH: usize = 8;

/// A SCAN, a KEYS or a PUBLISH without its message, after its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question(pub Box<[u8]>);

#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// The next cursor, or how many clients listen.
    pub number: u64,
    /// As the script names them.
    pub keys: Vec<Name>,
}

#[derive(Clone, Debug, Default)]
pub struct Answers {
    all: BTreeMap<Question, Answer>,
    /// How many keys they list, and the size of those names.
    keys: usize,
    bytes: usize,
    fetches: u32,
    has_listing: bool,
}

impl Question {
    pub fn new(database: &Namespace, request: Args<'_>) -> Self {
        let mut out = Vec::new();
        put_part(&mut out, database.name().as_bytes());
        delegation::put_args(&mut out, request);
        Self(out.into())
    }

    fn read(&self) -> Result<(Namespace, ArgsBuffer), Malformed> {
        let reader = &mut Reader(&self.0);
        let database = Namespace::parse(reader.part()?).ok_or(Malformed)?;
        Ok((database, delegation::read_args(reader)?))
    }
}

pub fn is_scan(request: Args<'_>) -> bool {
    request.get(0).eq_ignore_ascii_case(b"SCAN")
}

/// What a script's SCAN or KEYS asks for.
///
/// # Errors
///
/// If its arguments are wrong.
pub fn listing_options<'a>(request: Args<'a>, table: &Table) -> Result<ScanOptions<'a>, Error> {
    let options = match is_scan(request) {
        true => (table.scan_options)(request)?,
        false => ScanOptions {
            next: Position::START,
            pattern: request.get(1),
            count: 0,
            only: None,
        },
    };
    Ok(ScanOptions {
        count: PAGE_KEYS,
        ..options
    })
}

impl Answers {
    /// No answers, for a transaction that starts over. It goes on with as many pages at once.
    #[must_use]
    pub fn emptied(self) -> Self {
        Self {
            fetches: self.fetches,
            ..Self::default()
        }
    }

    fn fits(&self, keys_max: usize) -> bool {
        self.keys <= keys_max && self.bytes <= LISTED_BYTES_MAX
    }

    pub fn get(&self, question: &Question) -> Option<&Answer> {
        self.all.get(question)
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a script has listed keys.
    pub fn has_listing(&self) -> bool {
        self.has_listing
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.all.len() * ITEM_BYTES + self.keys * 2 * size_of::<Name>() + self.bytes
    }

    /// Adds the answers to these questions. Returns false if they list more than `keys_max` keys, or take too many rounds.
    ///
    /// # Errors
    ///
    /// If too few nodes answer.
    pub async fn fetch(
        &mut self,
        questions: BTreeSet<Question>,
        (table, sample): (&Table, Option<Sample>),
        keys_max: usize,
        steps: &mut Steps<'_>,
    ) -> Result<bool, Error> {
        let view = steps.core.context().view;
        let partitions = sample.map_or(1, |it| it.partitions_for(PAGE_KEYS, view));
        let mut channels = Vec::new();
        for question in questions {
            let (database, request) = question.read().map_err(|_| delegation::unreadable())?;
            let (request, command) = (request.get(), (table.find)(request.get().get(0))?);
            if command.publishes() {
                let topic = match command.name {
                    "publish" => Topic::Channel,
                    _ => Topic::ShardChannel,
                };
                channels.push((question, topic, request.get(1).to_vec()));
            } else if self.fits(keys_max) {
                let listing =
                    Listing::new(database, &listing_options(request, table)?, partitions)?;
                self.has_listing = true;
                self.list(listing, (&database, request), keys_max, steps)
                    .await?;
            }
        }
        self.count_receivers(channels, steps).await;
        self.fetches += 1;
        Ok(self.fits(keys_max) && self.fetches <= FETCHES_MAX)
    }

    /// Answers a KEYS, or a SCAN and some of those that would follow it.
    async fn list(
        &mut self,
        mut listing: Listing,
        (database, request): (&Namespace, Args<'_>),
        keys_max: usize,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        let mut question = Question::new(database, request);
        let pages = match is_scan(request) {
            true => PAGES_GROWTH.saturating_pow(self.fetches),
            false => usize::MAX,
        };
        self.all.insert(question.clone(), Answer::default());
        for _ in 0..pages {
            let Some(mut keys) = listing.next_keys(steps).await? else {
                break;
            };
            let number = listing.position().cursor().unwrap_or(0) as u64;
            self.keys += keys.len();
            self.bytes += keys.iter().map(|it| it.len()).sum::<usize>();
            let answer = self.all.entry(question.clone()).or_default();
            answer.number = number;
            answer.keys.append(&mut keys);
            if !self.fits(keys_max) {
                break;
            }
            if is_scan(request) {
                let (mut next, cursor) = (ArgsBuffer::default(), number.to_string());
                let words = [request.get(0), cursor.as_bytes()]
                    .into_iter()
                    .chain(request.from(2));
                words.for_each(|word| next.push(word));
                question = Question::new(database, next.get());
                if self.all.contains_key(&question) {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn count_receivers(
        &mut self,
        channels: Vec<(Question, Topic, Vec<u8>)>,
        steps: &mut Steps<'_>,
    ) {
        let mut counts = BTreeMap::new();
        for topic in Topic::ALL {
            let of = if topic == Topic::Pattern {
                Topic::Channel
            } else {
                topic
            };
            let names = Vec::from_iter(
                channels
                    .iter()
                    .filter(|it| it.1 == of)
                    .map(|it| it.2.clone()),
            );
            let selection = match topic {
                _ if names.is_empty() => continue,
                Topic::Pattern => Selection::Matching(b"*".to_vec()),
                _ => Selection::Named(names),
            };
            let question = Arc::new(pubsub::Question { topic, selection });
            counts.insert(
                topic,
                steps.core.census(question, CensusScope::default()).await.0,
            );
        }
        for (question, topic, channel) in channels {
            let patterns = counts
                .get(&Topic::Pattern)
                .filter(|_| topic == Topic::Channel);
            let matching =
                (patterns.into_iter().flatten()).filter(|it| matches_redis(it.0, &channel));
            let all = matching.map(|it| it.1).chain(counts[&topic].get(&channel));
            let (number, keys) = (all.map(|&it| u64::from(it)).sum(), Vec::new());
            self.all.insert(question, Answer { number, keys });
        }
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend((self.all.len() as u32).to_le_bytes());
        for (question, answer) in &self.all {
            put_part(out, &question.0);
            out.extend(answer.number.to_le_bytes());
            out.extend((answer.keys.len() as u32).to_le_bytes());
            answer.keys.iter().for_each(|key| put_part(out, key));
        }
    }

    /// The inverse of [`Answers::put`], for an owner that runs the script.
    ///
    /// # Errors
    ///
    /// If the bytes are malformed.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut answers = Self::default();
        for _ in 0..reader.u32()? {
            let (question, number) = (Question(reader.part()?.into()), reader.u64()?);
            let keys = (0..reader.u32()?).map(|_| Ok(reader.part()?.into()));
            let keys = keys.collect::<Result<_, _>>()?;
            answers.all.insert(question, Answer { number, keys });
        }
        Ok(answers)
    }
}
