//! What a row of the table says about a command.

use std::borrow::Cow;
use std::ops::Range;

use super::call::Respond;
use super::effect::{Decide, Effect, Query, Translate, Translated};
use super::procedure::Procedure;
use crate::auth::Scope;
use crate::commands::Event;
use crate::namespace::{DATABASES, Namespace};
use crate::redis::parser::{Args, integer};
use crate::redis::reply::Error;
use crate::redis::time::Moment;
use crate::store::Position;
use crate::telemetry::commands::CommandIndex;

/// The arguments of SCAN.
pub struct ScanOptions<'a> {
    /// [`Position::END`] if no key can match.
    pub next: Position,
    pub pattern: &'a [u8],
    pub count: usize,
    /// The only type to list; `None` for all.
    pub only: Option<&'static str>,
}

/// All commands, for those that name others: scripts and COMMAND.
#[derive(Debug)]
pub struct Table {
    /// Sorted by name.
    pub commands: &'static [Command],
    /// Looks up a command by name, ignoring case.
    pub find: fn(&[u8]) -> Result<&'static Command, Error>,
    pub scan_options: for<'a> fn(Args<'a>) -> Result<ScanOptions<'a>, Error>,
}

impl Table {
    /// The counters and the name of one of its commands.
    pub fn counted(&self, command: &Command) -> (CommandIndex, &'static str) {
        let position = self.commands.element_offset(command).unwrap_or(0);
        (CommandIndex::redis(position), command.name)
    }
}

/// A row of the command table.
#[derive(Debug)]
pub struct Command {
    /// The lowercase name, then the arguments, with optional ones in brackets.
    pub syntax: &'static str,
    pub name: &'static str,
    pub group: Group,
    /// One sentence for COMMAND DOCS and the reference page.
    pub summary: &'static str,
    /// The number of arguments, including the name. As in Redis, -N means at least N.
    arity: i8,
    /// The required scope, or `None` if the command needs no authentication.
    pub scope: Option<Scope>,
    /// Subcommands that need the admin scope as well.
    admin_subcommands: &'static [&'static str],
    pub returns_value: ReturnsValue,
    keys: Keys,
    /// Whether the command runs immediately even between MULTI and EXEC.
    pub is_never_queued: bool,
    /// Whether the command can carry credentials.
    pub may_log_in: bool,
    /// Whether it changes how later requests are read: their caller or protocol.
    changes_session: bool,
    /// Whether its reply or effect depends on all earlier requests of its connection having ended.
    pub drains: bool,
    pub in_scripts: InScripts,
    /// Whether it reads or changes a part of a string, so that a large one can stay with its owners.
    pub works_on_parts: bool,
    /// The key event of its writes, unless its function gives them another. By default that of its name.
    pub event: Option<Event>,
    pub run: Run,
}

/// What a script needs of the keys of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InScripts {
    /// Their values.
    Reads,
    /// Only whether they exist.
    Deletes,
    /// Their values, of which it only removes members.
    RemovesMembers,
    /// A listing, for which it pauses.
    Lists,
    /// It has none, and works without a connection too.
    Keyless,
    /// The same, but it changes the database of all later keys.
    Selects,
}

/// A family of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Strings,
    Numbers,
    Bitmaps,
    HyperLogLogs,
    Keys,
    Expiry,
    Hashes,
    Lists,
    Sets,
    SortedSets,
    Leases,
    Transactions,
    Scripts,
    PubSub,
    Connection,
    Server,
}

impl Group {
    /// The name that Redis has for the group, as in redis-cli's `help @string`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Strings | Self::Numbers => "string",
            Self::Bitmaps => "bitmap",
            Self::HyperLogLogs => "hyperloglog",
            Self::Keys | Self::Expiry => "generic",
            Self::Hashes => "hash",
            Self::Lists => "list",
            Self::Sets => "set",
            Self::SortedSets => "sorted-set",
            Self::Leases => "lease",
            Self::Transactions => "transactions",
            Self::Scripts => "scripting",
            Self::PubSub => "pubsub",
            Self::Connection => "connection",
            Self::Server => "server",
        }
    }
}

/// A command's function. All but a `Handler` are atomic with the other commands on their key in a
/// transaction if they name no other key, and all but the last two also work in scripts.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// Translates a request on one key to an [`Effect`].
    OnKey(Translate),
    /// Computes the new value of one key.
    ReadModifyWrite(Decide),
    /// Translates the request for each of its keys, which it sees as argument 1.
    OnEachKey(Translate, Combine),
    /// Computes its reply from the value of one key.
    Query(Query),
    /// Reads and changes several keys, one after another.
    Across(Procedure),
    /// Names a script to run on the first key.
    Script(fn(Args<'_>) -> Source<'_>),
    /// Needs the connection or the node.
    Handler(Respond),
}

/// How a request names its script.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    Text(&'a [u8]),
    /// The SHA-1 of a stored script.
    Hash(&'a [u8]),
}

/// How the replies for several keys become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    Array,
    /// The number of keys that existed.
    Count,
    /// `OK`, unless one failed.
    AllOk,
}

/// Whether a write returns the stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReturnsValue {
    Never,
    Always,
    /// Only with the GET option.
    IfAsked,
}

/// Which arguments of a command are keys. Used to authorize callers restricted to some keys.
#[derive(Clone, Copy, Debug)]
pub enum Keys {
    None,
    /// The first argument.
    One,
    /// Every argument.
    All,
    /// Every argument but the first.
    AfterOperator,
    /// The first of each key-value pair.
    Pairs,
    /// The first two arguments.
    Two,
    /// Like `Two`, but the option DB names the database of the second.
    TwoWithDatabase,
    /// The first argument counts the keys after it.
    Counted,
    /// The first argument, and the keys after the second, which counts them.
    OneAndCounted,
    /// The argument after the subcommand.
    OfSubcommand,
    /// The argument after the script and its key count.
    OfScript,
    /// No argument, but the command covers the whole database.
    Database,
}

/// Whether a flush takes these options. It ignores them, because it is immediate either way.
pub fn are_flush_options(options: Args<'_>) -> bool {
    let is_known =
        |it: &[u8]| it.eq_ignore_ascii_case(b"ASYNC") || it.eq_ignore_ascii_case(b"SYNC");
    options.len() <= 1 && options.from(0).all(is_known)
}

/// Parses the number of a database.
///
/// # Errors
///
/// If it is none.
pub fn database(text: &[u8]) -> Result<Namespace, Error> {
    let number = u32::try_from(integer(text)?).ok();
    let number = number.filter(|&number| number < DATABASES);
    let number = number.ok_or_else(|| Error::new("DB index is out of range"))?;
    Ok(Namespace::of_database(number))
}

/// The places of the keys that the argument at `counter` counts, as far as there are any.
fn counted_keys(args: Args<'_>, counter: usize) -> Range<usize> {
    let count = integer(args.get(counter)).map_or(0, |count| count.max(0) as usize);
    counter + 1..args.len().min(counter + 1 + count)
}

/// Returns the first word and the number of words outside brackets, negated if there are brackets.
const fn name_and_arity(syntax: &'static str) -> (&'static str, i8) {
    let bytes = syntax.as_bytes();
    let (mut name_bytes, mut words, mut depth, mut has_options) = (0, 0, 0, false);
    let mut index = 0;
    while index < bytes.len() {
        match bytes[index] {
            b'[' => {
                depth += 1;
                has_options = true;
            }
            b']' => depth -= 1,
            _ if depth == 0 && (index == 0 || bytes[index - 1] == b' ') => words += 1,
            _ => {}
        }
        index += 1;
        if words == 1 && name_bytes == 0 && (index == bytes.len() || bytes[index] == b' ') {
            name_bytes = index;
        }
    }
    let (name, _) = syntax.split_at(name_bytes);
    (name, if has_options { -words } else { words })
}

impl Command {
    /// A command without keys that needs no authentication.
    pub const fn new(group: Group, syntax: &'static str, run: Run, summary: &'static str) -> Self {
        let (name, arity) = name_and_arity(syntax);
        Self {
            syntax,
            name,
            group,
            summary,
            arity,
            scope: None,
            admin_subcommands: &[],
            returns_value: ReturnsValue::Never,
            keys: Keys::None,
            is_never_queued: false,
            may_log_in: false,
            changes_session: false,
            drains: false,
            in_scripts: InScripts::Reads,
            works_on_parts: false,
            event: Event::named(name),
            run,
        }
    }

    /// Requires `scope` for `keys`.
    pub const fn needs(mut self, scope: Scope, keys: Keys) -> Self {
        self.scope = Some(scope);
        self.keys = keys;
        self
    }

    pub const fn needs_admin_for(mut self, subcommands: &'static [&'static str]) -> Self {
        self.admin_subcommands = subcommands;
        self
    }

    pub const fn returns(mut self, value: ReturnsValue) -> Self {
        self.returns_value = value;
        self
    }

    pub const fn never_queued(mut self) -> Self {
        self.is_never_queued = true;
        self
    }

    pub const fn logs_in(mut self) -> Self {
        self.may_log_in = true;
        self
    }

    pub const fn changes_session(mut self) -> Self {
        self.changes_session = true;
        self
    }

    pub const fn drains(mut self) -> Self {
        self.drains = true;
        self
    }

    pub const fn in_scripts(mut self, needs: InScripts) -> Self {
        self.in_scripts = needs;
        self
    }

    pub const fn on_parts(mut self) -> Self {
        self.works_on_parts = true;
        self
    }

    /// Whether it can read the patch of a large string, and writes one itself.
    pub fn takes_patches(&self) -> bool {
        self.works_on_parts || self.group == Group::Expiry || self.name == "getex"
    }

    pub const fn announces(mut self, event: Event) -> Self {
        self.event = Some(event);
        self
    }

    /// Whether the request sets several keys under one condition, as MSETNX does.
    #[inline]
    pub fn is_all_or_none(&self, args: Args<'_>) -> bool {
        matches!((self.keys, self.run), (Keys::Pairs, Run::OnKey(_))) && args.len() > 3
    }

    /// Whether the command reads or writes stored data.
    #[inline]
    pub fn uses_data(&self) -> bool {
        !matches!(self.keys, Keys::None) || self.writes() && self.group != Group::PubSub
    }

    /// Whether a transaction must finish the commands before this one, and only then begin those
    /// after it.
    pub fn is_barrier(&self, args: Args<'_>) -> bool {
        match self.run {
            Run::Handler(_) => self.changes_session || self.uses_data(),
            Run::Across(_) => !self.has_one_key(args),
            _ => false,
        }
    }

    /// Checks the number of arguments.
    ///
    /// # Errors
    ///
    /// Redis's "wrong number of arguments".
    #[inline]
    pub fn check(&self, arguments: usize) -> Result<(), Error> {
        let least = usize::from(self.arity.unsigned_abs());
        if arguments == least || self.arity < 0 && arguments > least {
            return Ok(());
        }
        Err(self.wrong_arity())
    }

    #[cold]
    pub fn wrong_arity(&self) -> Error {
        let name = self.name;
        Error::new(format!("wrong number of arguments for '{name}' command"))
    }

    /// Checks that the command can run in a script.
    ///
    /// # Errors
    ///
    /// If it has no single-key form.
    pub fn check_part(&self) -> Result<(), Error> {
        match self.run {
            Run::Handler(_) | Run::Script(_) => {
                let name = self.name;
                Err(Error::new(format!("'{name}' is not allowed in a script")))
            }
            _ => Ok(()),
        }
    }

    /// Translates the command for atomic execution on one key.
    ///
    /// # Errors
    ///
    /// If the command is not on exactly one key, or its arguments are invalid.
    pub fn part<'a>(&self, args: Args<'a>, moment: &Moment) -> Translated<'a> {
        self.check(args.len())?;
        self.check_part()?;
        match self.run {
            Run::OnKey(translate) => translate(args, moment),
            Run::OnEachKey(translate, _) if self.has_one_key(args) => translate(args, moment),
            Run::ReadModifyWrite(decide) => Ok(Effect::Decided(decide)),
            Run::Query(query) => Ok(Effect::Queried(query)),
            _ => {
                let name = self.name;
                Err(Error::new(format!(
                    "'{name}' accepts only one key in a script"
                )))
            }
        }
    }

    /// The request's first key.
    #[inline]
    pub fn key<'a>(&self, args: Args<'a>) -> &'a [u8] {
        args.get(match self.keys {
            Keys::OfSubcommand | Keys::Counted | Keys::AfterOperator => 2,
            Keys::OfScript => 3,
            _ => 1,
        })
    }

    /// The key by which clients of Redis Cluster route the request, if it has any.
    #[inline]
    pub fn routing_key<'a>(&self, args: Args<'a>) -> Option<&'a [u8]> {
        let has_none = matches!(self.keys, Keys::None | Keys::Database);
        let key = (!has_none && !self.is_script_without_keys(args)).then(|| self.key(args));
        key.filter(|key| !key.is_empty())
    }

    /// All keys that the request names.
    pub fn named_keys<'a>(
        &self,
        args: Args<'a>,
    ) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let places = match self.keys {
            Keys::Database => 0..0,
            Keys::OfScript => counted_keys(args, 2),
            _ => self.concerned_places(args),
        };
        self.keys_at(args, places)
    }

    /// The same in stored form, if the request is made in `database`.
    pub fn stored_keys<'a, 'd>(
        &self,
        args: Args<'a>,
        database: &'d Namespace,
    ) -> impl Iterator<Item = Cow<'a, [u8]>> + use<'a, 'd> {
        let destination = self.concerns_elsewhere(args).last();
        let keys = self.named_keys(args).enumerate();
        keys.map(move |(index, key)| match &destination {
            Some((other, _)) if index == 1 => other.stored(key),
            _ => database.stored(key),
        })
    }

    /// Whether only the request tells where its keys are.
    pub fn has_movable_keys(&self) -> bool {
        matches!(
            self.keys,
            Keys::OfScript | Keys::Counted | Keys::OneAndCounted
        )
    }

    /// Whether [`Command::key`] is the only key that the request can access.
    #[inline]
    pub fn has_one_key(&self, args: Args<'_>) -> bool {
        match self.keys {
            Keys::One | Keys::OfSubcommand | Keys::OfScript => true,
            Keys::TwoWithDatabase => false,
            _ if matches!(self.run, Run::Across(_)) => self.repeats_one_key(args),
            Keys::All => args.len() == 2,
            Keys::Pairs => args.len() == 3,
            _ => false,
        }
    }

    /// Whether its first argument is its only key, whatever the others are.
    pub fn takes_one_key(&self) -> bool {
        matches!(self.keys, Keys::One)
    }

    /// Whether the reply may hold stored values.
    pub fn returns_values(&self, args: Args<'_>) -> bool {
        !self.writes() || self.also_reads(args)
    }

    /// Whether the request counts as a hit or a miss. As in Redis, a write does only if it returns the old string.
    pub fn looks_up(&self, args: Args<'_>) -> bool {
        !self.writes() || self.group == Group::Strings && self.also_reads(args)
    }

    pub fn is_script(&self) -> bool {
        matches!(self.run, Run::Script(_))
    }

    /// Whether the request runs a script that declares no key.
    pub fn is_script_without_keys(&self, args: Args<'_>) -> bool {
        matches!(self.keys, Keys::OfScript) && args.get(2) == b"0"
    }

    #[inline(never)]
    pub fn repeats_one_key(&self, args: Args<'_>) -> bool {
        let mut keys = self.concerns(args).peekable();
        keys.peek().is_some() && keys.all(|key| key == self.key(args))
    }

    /// How many arguments belong to each key of a multi-key request.
    #[inline]
    pub fn arguments_per_key(&self) -> usize {
        if matches!(self.keys, Keys::Pairs) {
            2
        } else {
            1
        }
    }

    /// How many keys a multi-key request has.
    ///
    /// # Errors
    ///
    /// If the last key lacks its value.
    pub fn key_count(&self, args: Args<'_>) -> Result<usize, Error> {
        let (arguments, per_key) = (args.len() - 1, self.arguments_per_key());
        match arguments.is_multiple_of(per_key) {
            true => Ok(arguments / per_key),
            false => Err(self.wrong_arity()),
        }
    }

    /// The arguments for key number `index` of a multi-key request, with the key at index 1.
    #[inline]
    pub fn for_key<'a>(&self, args: Args<'a>, index: usize) -> Args<'a> {
        let per_key = self.arguments_per_key();
        args.without(index * per_key).first(1 + per_key)
    }

    /// The key prefixes to authorize: each of the request's keys, or the empty prefix for a
    /// database-wide command.
    pub fn concerns<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
        self.keys_at(args, self.concerned_places(args))
    }

    #[inline]
    fn concerned_places(&self, args: Args<'_>) -> Range<usize> {
        let end = args.len();
        match self.keys {
            Keys::None => 0..0,
            Keys::One => 1..2,
            Keys::All | Keys::Pairs => 1..end,
            Keys::AfterOperator => 2..end,
            Keys::Two | Keys::TwoWithDatabase => 1..3,
            Keys::Counted => counted_keys(args, 1),
            Keys::OneAndCounted => 1..counted_keys(args, 2).end,
            Keys::OfSubcommand => 2..3,
            Keys::OfScript if self.is_script_without_keys(args) => 0..0,
            // A script that turns to its other keys authorizes them then.
            Keys::OfScript => 3..4,
            // An out-of-range index yields the empty prefix.
            Keys::Database => end..end + 1,
        }
    }

    #[inline]
    fn keys_at<'a>(
        &self,
        args: Args<'a>,
        places: Range<usize>,
    ) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let step = self.arguments_per_key();
        let counter = matches!(self.keys, Keys::OneAndCounted).then_some(2);
        let places = places
            .step_by(step)
            .filter(move |&place| Some(place) != counter);
        places.map(move |place| args.get(place))
    }

    /// The other databases in which the request writes a key, each with that key.
    pub fn concerns_elsewhere<'a>(
        &self,
        args: Args<'a>,
    ) -> impl Iterator<Item = (Namespace, &'a [u8])> {
        let end = if matches!(self.keys, Keys::TwoWithDatabase) {
            args.len()
        } else {
            0
        };
        let numbers = (3..end).filter(move |&place| args.get(place).eq_ignore_ascii_case(b"DB"));
        numbers.filter_map(move |place| {
            let number = u32::try_from(integer(args.get(place + 1)).ok()?).ok()?;
            Some((Namespace::of_database(number), args.get(2)))
        })
    }

    /// Whether the request is a write that returns the stored value, and so needs the read scope.
    #[inline]
    pub fn also_reads(&self, args: Args<'_>) -> bool {
        match self.returns_value {
            ReturnsValue::Never => false,
            ReturnsValue::Always => true,
            ReturnsValue::IfAsked => args
                .from(3)
                .any(|option| option.eq_ignore_ascii_case(b"GET")),
        }
    }

    /// Whether the request's subcommand needs the admin scope.
    #[inline]
    pub fn is_admin_request(&self, args: Args<'_>) -> bool {
        let mut names = self.admin_subcommands.iter();
        names.any(|name| args.get(1).eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Whether the command modifies data.
    #[inline]
    pub fn writes(&self) -> bool {
        !matches!(self.scope, None | Some(Scope::Read))
    }

    /// Whether it only deletes keys, or members of a collection.
    pub fn removes(&self) -> bool {
        matches!(
            self.in_scripts,
            InScripts::Deletes | InScripts::RemovesMembers
        )
    }

    /// Whether it writes keys in another way.
    pub fn stores(&self) -> bool {
        self.writes() && !self.removes() && !self.publishes()
    }

    /// Whether it carries an item to another key as it is.
    pub fn moves_item(&self) -> bool {
        matches!(self.name, "rename" | "renamenx" | "copy")
    }

    /// Whether it is SELECT.
    pub fn selects(&self) -> bool {
        self.in_scripts == InScripts::Selects
    }

    /// Whether it is PUBLISH or SPUBLISH.
    pub fn publishes(&self) -> bool {
        matches!(self.name, "publish" | "spublish")
    }

    /// The syntax of each argument.
    pub fn arguments(&self) -> impl Iterator<Item = &'static str> {
        let mut depth = 0;
        let ends = move |letter| {
            depth += i32::from(letter == '[') - i32::from(letter == ']');
            letter == ' ' && depth == 0
        };
        self.syntax.split(ends).skip(1)
    }

    /// The fields for COMMAND: the arity, and `[first key, last key, step]`.
    pub fn described(&self) -> (i64, [i64; 3]) {
        let keys = match self.keys {
            Keys::None | Keys::OfScript | Keys::Counted | Keys::Database => [0, 0, 0],
            Keys::One | Keys::OneAndCounted => [1, 1, 1],
            Keys::Two | Keys::TwoWithDatabase => [1, 2, 1],
            Keys::OfSubcommand => [2, 2, 1],
            Keys::All => [1, -1, 1],
            Keys::AfterOperator => [2, -1, 1],
            Keys::Pairs => [1, -1, 2],
        };
        (self.arity.into(), keys)
    }
}
