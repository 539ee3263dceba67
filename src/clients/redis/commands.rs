//! The table of supported commands and their handlers.

use std::sync::Arc;
use std::time::Duration;

use super::atomic::{Plan, Work};
use super::change::{self, Decide, Moment};
use super::connection::Session;
use super::one_key::{Effect, Translate, Translated, read};
use super::parser::{Args, OwnedArgs};
use super::render::{RedisFormat, Reply};
use super::reply::{Error, OK};
use super::{Job, connected, hash, keyspace, one_key, scripts, several, transactions};
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::execute;
use crate::clients::keyspace::batch::ITEM_BYTES;
use crate::clients::update::Update;
use crate::cluster::Coordinator;
use crate::commands::{Action, Command as KeyCommand, Consistency};
use crate::server::{ApiError, Context, Pipeline};
use crate::telemetry::counters::CoreCounters;

/// A request and everything that its handler needs.
pub struct Call<'a, 'c> {
    /// The arguments, starting with the command name.
    pub args: Args<'a>,
    pub session: &'a mut Session,
    /// This core's coordinator.
    pub cluster: &'a mut Coordinator,
    /// Where the reply goes.
    pub pipeline: &'a mut Pipeline<RedisFormat>,
    pub context: &'a Context<'c>,
    /// The connection's memory budget.
    pub budget: &'a ConnectionBudget,
    /// How long the node has been running.
    pub uptime: &'a dyn Fn() -> Duration,
    /// The counters of every core on this node.
    pub counters: &'a [Arc<CoreCounters>],
}

/// A handler's result. `None` means that the reply is written or has a reserved slot.
pub type Called = Result<Option<Job>, Error>;

/// An entry of the command table.
pub struct Command {
    /// The lowercase name, then the arguments, with optional ones in brackets.
    syntax: &'static str,
    pub name: &'static str,
    /// The number of arguments, including the name. As in Redis, -N means at least N.
    arity: i8,
    /// The required scope, or `None` if the command needs no authentication.
    pub scope: Option<Scope>,
    /// Whether this is a write that returns the stored value.
    tells: Tells,
    keys: Keys,
    /// Whether the command runs immediately even between MULTI and EXEC.
    pub is_never_queued: bool,
    /// Whether the command can carry credentials.
    pub may_log_in: bool,
    run: Run,
}

/// How a command runs. The single-key forms also work in scripts and in transactions on a watched
/// key.
enum Run {
    /// A single-key command, translated to an [`Effect`].
    OnKey(Translate),
    /// A single-key read-modify-write.
    ReadModifyWrite(Decide),
    /// Translated if given one key. Several keys go to the handler.
    OnKeys(Translate, Respond),
    /// A command with its own handler.
    Alone(Respond),
}

type Respond = fn(Call<'_, '_>) -> Called;

/// Whether a write returns the stored value.
#[derive(Clone, Copy)]
enum Tells {
    Nothing,
    Value,
    /// Only with the GET option.
    ValueIfAsked,
}

/// Which arguments of a command are keys. Used to authorize callers restricted to some keys.
#[derive(Clone, Copy)]
enum Keys {
    None,
    /// The first argument.
    One,
    /// Every argument.
    All,
    /// The first of each key-value pair.
    Pairs,
    /// The argument after the subcommand.
    OfSubcommand,
    /// The argument after the script and its key count.
    OfScript,
    /// No argument, but the command covers the whole database.
    Database,
}

use Keys::{All, Database, None as NoKeys, OfScript, OfSubcommand, One, Pairs};

const fn command(syntax: &'static str, scope: Option<Scope>, keys: Keys, run: Run) -> Command {
    let (name, arity) = name_and_arity(syntax);
    Command {
        syntax,
        name,
        arity,
        scope,
        tells: Tells::Nothing,
        keys,
        is_never_queued: false,
        may_log_in: false,
        run,
    }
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

const fn open(syntax: &'static str, respond: Respond) -> Command {
    command(syntax, None, NoKeys, Run::Alone(respond))
}

const fn reads(syntax: &'static str, keys: Keys, respond: Respond) -> Command {
    command(syntax, Some(Scope::Read), keys, Run::Alone(respond))
}

const fn writes(syntax: &'static str, keys: Keys, respond: Respond) -> Command {
    command(syntax, Some(Scope::Write), keys, Run::Alone(respond))
}

const fn admins(syntax: &'static str, respond: Respond) -> Command {
    command(syntax, Some(Scope::Admin), NoKeys, Run::Alone(respond))
}

const fn reads_key(syntax: &'static str, translate: Translate) -> Command {
    command(syntax, Some(Scope::Read), One, Run::OnKey(translate))
}

const fn writes_key(syntax: &'static str, translate: Translate) -> Command {
    command(syntax, Some(Scope::Write), One, Run::OnKey(translate))
}

const fn read_modify_write(syntax: &'static str, decide: Decide) -> Command {
    let run = Run::ReadModifyWrite(decide);
    command(syntax, Some(Scope::Write), One, run)
}

impl Command {
    /// Adds a single-key form to a multi-key command.
    const fn or_one(mut self, translate: Translate) -> Self {
        if let Run::Alone(several) = self.run {
            self.run = Run::OnKeys(translate, several);
        }
        self
    }

    const fn telling(mut self, tells: Tells) -> Self {
        self.tells = tells;
        self
    }

    const fn never_queued(mut self) -> Self {
        self.is_never_queued = true;
        self
    }

    const fn logs_in(mut self) -> Self {
        self.may_log_in = true;
        self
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
        let name = self.name;
        Err(Error::new(format!(
            "wrong number of arguments for '{name}' command"
        )))
    }

    /// Runs the command.
    ///
    /// # Errors
    ///
    /// If the arguments are invalid.
    #[inline]
    pub fn answer(&self, call: Call<'_, '_>) -> Called {
        match self.run {
            Run::Alone(respond) => respond(call),
            Run::OnKeys(_, respond) if !self.has_one_key(call.args) => respond(call),
            Run::ReadModifyWrite(_) => call.read_modify_write(),
            Run::OnKey(translate) | Run::OnKeys(translate, _) => {
                match translate(call.args, &Moment::of(call.context))? {
                    Effect::Action(action, reply) => call.run(action, reply),
                    Effect::Decided(_) => call.read_modify_write(),
                }
            }
        }
    }

    /// Checks that the command can run in a script, or in a transaction on a watched key.
    ///
    /// # Errors
    ///
    /// If it has no single-key form.
    pub fn check_part(&self) -> Result<(), Error> {
        match self.run {
            Run::Alone(_) => {
                let name = self.name;
                Err(Error::new(format!(
                    "'{name}' is not allowed in a script or in a transaction after WATCH"
                )))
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
            Run::OnKey(translate) | Run::OnKeys(translate, _) if self.has_one_key(args) => {
                translate(args, moment)
            }
            Run::ReadModifyWrite(decide) => Ok(Effect::Decided(decide)),
            _ => {
                let name = self.name;
                Err(Error::new(format!(
                    "'{name}' accepts only one key in a script or in a transaction after WATCH"
                )))
            }
        }
    }

    /// Whether argument 1 is the request's only key.
    pub fn has_one_key(&self, args: Args<'_>) -> bool {
        match self.keys {
            One => true,
            All => args.len() == 2,
            Pairs => args.len() == 3,
            _ => false,
        }
    }

    /// The key prefixes to authorize: each of the request's keys, or the empty prefix for a
    /// database-wide command.
    pub fn concerns<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
        let end = args.len();
        let places = match self.keys {
            NoKeys => 0..0,
            One => 1..2,
            All | Pairs => 1..end,
            OfSubcommand => 2..3,
            OfScript => 3..4,
            // An out-of-range index yields the empty prefix.
            Database => end..end + 1,
        };
        let step = if matches!(self.keys, Pairs) { 2 } else { 1 };
        places.step_by(step).map(move |place| args.get(place))
    }

    /// Whether the request is a write that returns the stored value, and so needs the read scope.
    #[inline]
    pub fn also_reads(&self, args: Args<'_>) -> bool {
        match self.tells {
            Tells::Nothing => false,
            Tells::Value => true,
            Tells::ValueIfAsked => args
                .from(3)
                .any(|option| option.eq_ignore_ascii_case(b"GET")),
        }
    }

    /// Whether the command modifies data.
    #[inline]
    pub fn writes(&self) -> bool {
        !matches!(self.scope, None | Some(Scope::Read))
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
            NoKeys | OfScript | Database => [0, 0, 0],
            One => [1, 1, 1],
            OfSubcommand => [2, 2, 1],
            All => [1, -1, 1],
            Pairs => [1, -1, 2],
        };
        (self.arity.into(), keys)
    }
}

/// All commands, sorted by name.
pub const COMMANDS: &[Command] = &[
    reads("acl subcommand [argument ...]", NoKeys, connected::acl),
    writes_key("append key value", one_key::append),
    open("auth [user] password", |call| call.ok()).logs_in(),
    open("client subcommand [argument ...]", connected::client),
    open("command [subcommand [argument ...]]", connected::command),
    reads("config get [pattern ...]", NoKeys, connected::config),
    reads("dbsize", Database, keyspace::dbsize),
    writes_key("decr key", one_key::add),
    writes_key("decrby key number", one_key::add),
    writes("del key [key ...]", All, several::delete).or_one(one_key::delete),
    read_modify_write("delifeq key value", change::delete_if_equal),
    open("discard", transactions::discard).never_queued(),
    open("echo message", connected::echo),
    writes(
        "eval script key-count [key ...] [argument ...]",
        OfScript,
        scripts::eval,
    )
    .telling(Tells::Value),
    writes(
        "evalsha sha1 key-count [key ...] [argument ...]",
        OfScript,
        scripts::evalsha,
    )
    .telling(Tells::Value),
    open("exec", transactions::exec).never_queued(),
    reads("exists key [key ...]", All, several::exists).or_one(one_key::exists),
    writes_key("expire key seconds [NX|XX|GT|LT]", one_key::expire),
    writes_key("expireat key unix-seconds [NX|XX|GT|LT]", one_key::expire),
    reads_key("expiretime key", one_key::ttl),
    admins("flushall [ASYNC|SYNC]", keyspace::flushall),
    writes("flushdb [ASYNC|SYNC]", Database, keyspace::flushdb),
    reads_key("get key", |_, _| Ok(read(Reply::Value))),
    read_modify_write("getdel key", change::getdel).telling(Tells::Value),
    writes_key("getex key [PERSIST|EX|PX|EXAT|PXAT time]", one_key::getex).telling(Tells::Value),
    writes("getlease key milliseconds", One, one_key::getlease).telling(Tells::Value),
    reads_key("getrange key start end", one_key::getrange),
    read_modify_write("getset key value", change::getset).telling(Tells::Value),
    open(
        "hello [version [AUTH user password] [SETNAME name]]",
        connected::hello,
    )
    .logs_in(),
    reads("hget key field", One, hash::get),
    reads("hmget key field field [field]", One, hash::get),
    read_modify_write("hmset key field value [field value ...]", hash::set),
    read_modify_write("hset key field value [field value ...]", hash::set),
    writes_key("incr key", one_key::add),
    writes_key("incrby key number", one_key::add),
    read_modify_write("incrbyfloat key number", change::incrbyfloat),
    reads("info [section ...]", NoKeys, connected::info),
    reads("keys pattern", Database, keyspace::keys),
    reads("memory subcommand [key]", OfSubcommand, one_key::memory),
    reads("mget key [key ...]", All, several::mget),
    writes("mset key value [key value ...]", Pairs, several::mset).or_one(one_key::set),
    writes("msetnx key value [key value ...]", Pairs, several::msetnx).or_one(one_key::setnx),
    reads("multi", NoKeys, transactions::multi).never_queued(),
    reads("object subcommand [key]", OfSubcommand, one_key::object),
    read_modify_write("persist key", change::persist),
    writes_key("pexpire key milliseconds [NX|XX|GT|LT]", one_key::expire),
    writes_key(
        "pexpireat key unix-milliseconds [NX|XX|GT|LT]",
        one_key::expire,
    ),
    reads_key("pexpiretime key", one_key::ttl),
    open("ping [message]", connected::ping),
    writes_key("psetex key milliseconds value", one_key::setex),
    reads_key("pttl key", one_key::ttl),
    open("quit", connected::quit).never_queued(),
    reads("randomkey", Database, keyspace::randomkey),
    // Every node serves reads and writes. valkey-cli sends READONLY before it scans the keys.
    open("readonly", |call| call.ok()),
    open("readwrite", |call| call.ok()),
    open("reset", connected::reset).never_queued(),
    reads(
        "scan cursor [MATCH pattern] [COUNT number] [TYPE type]",
        Database,
        keyspace::scan,
    ),
    writes("script subcommand [argument ...]", NoKeys, scripts::script),
    open("select database", connected::select),
    writes_key(
        "set key value [NX|XX|IFEQ value|IFNE value] [GET] [KEEPTTL|EX|PX|EXAT|PXAT time]",
        one_key::set,
    )
    .telling(Tells::ValueIfAsked),
    writes_key("setex key seconds value", one_key::setex),
    writes(
        "setlease key token value [EX|PX|EXAT|PXAT time [STALE milliseconds]]",
        One,
        one_key::setlease,
    ),
    writes_key("setnx key value", one_key::setnx),
    read_modify_write("setrange key offset value", change::setrange),
    reads_key("strlen key", |_, _| Ok(read(Reply::Length))),
    reads_key("substr key start end", one_key::getrange),
    open("time", connected::time),
    reads("touch key [key ...]", All, several::exists).or_one(one_key::exists),
    reads_key("ttl key", one_key::ttl),
    reads_key("type key", |_, _| Ok(read(Reply::Type))),
    writes("unlink key [key ...]", All, several::delete).or_one(one_key::delete),
    open("unwatch", transactions::unwatch),
    reads("watch key [key ...]", All, transactions::watch).never_queued(),
];

/// The names packed into integers, for a fast binary search.
const WORDS: [u128; COMMANDS.len()] = {
    let mut words = [0; COMMANDS.len()];
    let mut index = 0;
    while index < words.len() {
        words[index] = word(COMMANDS[index].name.as_bytes());
        assert!(index == 0 || words[index - 1] < words[index], "sorted");
        index += 1;
    }
    words
};

/// The longest name that fits in a `u128`.
const NAME_BYTES_MAX: usize = 16;

/// Packs a lowercased name into an integer, preserving sort order. Returns 0 if it is too long.
#[inline]
const fn word(name: &[u8]) -> u128 {
    let mut word = 0;
    let mut index = 0;
    if name.len() > NAME_BYTES_MAX {
        return 0;
    }
    while index < name.len() {
        let letter = name[index].to_ascii_lowercase() as u128;
        word |= letter << (8 * (NAME_BYTES_MAX - 1 - index));
        index += 1;
    }
    word
}

/// Looks up a command by name, ignoring case.
///
/// # Errors
///
/// If the command is unknown.
#[inline]
pub fn find(name: &[u8]) -> Result<&'static Command, Error> {
    match WORDS.binary_search(&word(name)) {
        // Trailing zero bytes do not change the packed name, so compare the length too.
        Ok(index) if COMMANDS[index].name.len() == name.len() => Ok(&COMMANDS[index]),
        _ => Err(unknown(name)),
    }
}

#[cold]
fn unknown(name: &[u8]) -> Error {
    let name = name[..name.len().min(64)].escape_ascii();
    Error::new(format!(
        "unknown command '{name}': this cache stores only strings; see COMMAND LIST"
    ))
}

impl Call<'_, '_> {
    /// Replies `OK`. Never fails.
    pub fn ok(self) -> Called {
        self.pipeline.responses.bytes.extend_from_slice(OK);
        Ok(None)
    }

    /// The consistency level for reads.
    #[inline]
    pub fn read_level(&self) -> Consistency {
        let settings = self.context.settings;
        match self.session.watched {
            None => settings
                .redis_consistency
                .unwrap_or(settings.read_consistency),
            // A read after WATCH must not be older than the version that EXEC checks.
            Some(_) => Consistency::Linearizable,
        }
    }

    /// The consistency level for writes.
    #[inline]
    pub fn write_level(&self) -> Consistency {
        let settings = self.context.settings;
        settings
            .redis_consistency
            .unwrap_or(settings.write_consistency)
    }

    /// Runs an action on the key.
    ///
    /// # Errors
    ///
    /// For a bad key.
    #[inline]
    pub fn run(self, action: Action<'_>, reply: Reply) -> Called {
        let key = &*self.session.stored(self.args.get(1))?;
        let consistency = match action.reads() {
            true => self.read_level(),
            false => self.write_level(),
        };
        let command = KeyCommand::new(key, action, consistency);
        let resp = self.session.resp;
        let format = RedisFormat { reply, resp };
        execute(&command, format, self.cluster, self.pipeline, self.context);
        Ok(None)
    }

    /// Returns the job that runs the request atomically on its key.
    fn read_modify_write(self) -> Called {
        let key = self.session.stored(self.args.get(1))?;
        let work = Work::Command(OwnedArgs::new(self.args));
        Ok(Some(Job::Change(self.update(&key, work))))
    }

    /// Checks the key count of a multi-key request.
    ///
    /// # Errors
    ///
    /// If it exceeds the batch limit, or the commands would exceed the memory budget.
    pub fn check_keys(&self, keys: usize) -> Result<(), Error> {
        let most = self.context.settings.batch_limit;
        if keys > most {
            return Err(Error::new(format!(
                "the request has {keys} keys, more than {most}"
            )));
        }
        match self.budget.may_grow(keys * ITEM_BYTES) {
            true => Ok(()),
            false => Err(ApiError::over_budget().into()),
        }
    }

    /// Creates the job that runs `work` atomically on `key`, given in stored form.
    pub fn update(&self, key: &[u8], work: Work) -> Update<Plan> {
        let (moment, resp) = (Moment::of(self.context), self.session.resp);
        Update::new(key, Plan::new(work, moment, resp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_either_case_and_others_are_named() {
        for command in COMMANDS {
            let name = command.name.to_uppercase();
            assert_eq!(find(name.as_bytes()).ok().unwrap().name, command.name);
        }
        for name in [&b"lpush"[..], b"", b"g", b"getgetgetgetgetgetget"] {
            let error = find(name).err().unwrap();
            let name = String::from_utf8_lossy(name);
            let begins = format!("unknown command '{name}'");
            assert!(format!("{error:?}").contains(&begins), "{error:?}");
        }
    }
}
