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
use crate::clients::http::batch::ITEM_BYTES;
use crate::clients::update::Update;
use crate::cluster::Coordinator;
use crate::commands::{Action, Command as KeyCommand, Consistency};
use crate::hash::KeyHash;
use crate::server::{ApiError, Context, Pipeline};
use crate::telemetry::counters::CoreCounters;

/// A request, and what it is answered with.
pub struct Call<'a, 'c> {
    /// Its arguments, the name of the command first.
    pub args: Args<'a>,
    /// What the client has told of itself.
    pub session: &'a mut Session,
    /// The keys of this core.
    pub cluster: &'a mut Coordinator,
    /// Where the reply goes.
    pub pipeline: &'a mut Pipeline<RedisFormat>,
    /// What else there is to know.
    pub context: &'a Context<'c>,
    /// What the connection may hold.
    pub budget: &'a ConnectionBudget,
    /// How long the node has been running.
    pub uptime: &'a dyn Fn() -> Duration,
    /// What each core of the node counts.
    pub counters: &'a [Arc<CoreCounters>],
}

/// What came of a call. `None`: the reply is written or has its place.
pub type Called = Result<Option<Job>, Error>;

/// A command.
pub struct Command {
    /// How it is written, its name first and in small letters, with what may be left out in brackets.
    syntax: &'static str,
    /// Its name.
    pub name: &'static str,
    /// How many arguments it has, its name included; below zero for at least as many.
    arity: i8,
    /// What its caller must be allowed; nothing if all are.
    pub scope: Option<Scope>,
    /// Whether it writes, and replies with what its key has held.
    tells: Tells,
    /// Its keys.
    keys: Keys,
    /// Whether it is carried out at once between MULTI and EXEC.
    pub is_never_queued: bool,
    /// Whether it may say who the caller is.
    pub may_log_in: bool,
    run: Run,
}

/// How a command is carried out. What it does with one key can also be a part of a script, or of a transaction on a watched
/// key.
enum Run {
    /// It does this with its only key.
    OnKey(Translate),
    /// The same, as this decides.
    ReadModifyWrite(Decide),
    /// It does this if it is given one key, else that.
    OnKeys(Translate, Respond),
    /// In a way of its own.
    Alone(Respond),
}

type Respond = fn(Call<'_, '_>) -> Called;

/// Whether a command that writes replies with what its key has held.
#[derive(Clone, Copy)]
enum Tells {
    Nothing,
    Value,
    /// If the option GET asks for it.
    ValueIfAsked,
}

/// Which arguments of a command are keys. Those who have a right to some keys only may do what is about no others.
#[derive(Clone, Copy)]
enum Keys {
    /// None.
    None,
    /// The first.
    One,
    /// All.
    All,
    /// Every second.
    Pairs,
    /// The one behind a subcommand.
    OfSubcommand,
    /// The one behind a script and the number of its keys.
    OfScript,
    /// None, but it is about all keys of the database.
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

/// The first word, and how many there are outside of brackets, below zero if there are any of these.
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
    let run = Run::Alone(respond);
    command(syntax, Some(Scope::Admin), NoKeys, run)
}

const fn reads_key(syntax: &'static str, translate: Translate) -> Command {
    let run = Run::OnKey(translate);
    command(syntax, Some(Scope::Read), One, run)
}

const fn writes_key(syntax: &'static str, translate: Translate) -> Command {
    let run = Run::OnKey(translate);
    command(syntax, Some(Scope::Write), One, run)
}

const fn read_modify_write(syntax: &'static str, decide: Decide) -> Command {
    let run = Run::ReadModifyWrite(decide);
    command(syntax, Some(Scope::Write), One, run)
}

impl Command {
    /// A command on several keys does this if it is given one.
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

    /// Checks how many arguments there are.
    ///
    /// # Errors
    ///
    /// As Redis words it.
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

    /// Responds to a request for it.
    ///
    /// # Errors
    ///
    /// For arguments that make no sense.
    #[inline]
    pub fn answer(&self, call: Call<'_, '_>) -> Called {
        match self.run {
            Run::Alone(respond) => respond(call),
            Run::OnKeys(_, respond) if !self.has_one_key(call.args) => respond(call),
            Run::ReadModifyWrite(decide) => call.have(Effect::Decided(decide)),
            Run::OnKey(translate) | Run::OnKeys(translate, _) => {
                let effect = translate(call.args, &Moment::of(call.context))?;
                call.have(effect)
            }
        }
    }

    /// Checks that it can be a part of something larger.
    ///
    /// # Errors
    ///
    /// If it is no command on one key.
    pub fn check_part(&self) -> Result<(), Error> {
        match self.run {
            Run::Alone(_) => {
                let name = self.name;
                Err(Error::new(format!(
                    "'{name}' cannot be a part of a script, or of a transaction on a watched key"
                )))
            }
            _ => Ok(()),
        }
    }

    /// What it does with its key as a part of something larger.
    ///
    /// # Errors
    ///
    /// For more keys than one, and for arguments that make no sense.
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
                Err(Error::new(format!("'{name}' takes one key here")))
            }
        }
    }

    /// Whether it is about the key numbered 1 alone.
    pub fn has_one_key(&self, args: Args<'_>) -> bool {
        match self.keys {
            One => true,
            All => args.len() == 2,
            Pairs => args.len() == 3,
            _ => false,
        }
    }

    /// How all keys begin that a request for it is about: each of them, and nothing for a database.
    pub fn concerns<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
        let end = args.len();
        let places = match self.keys {
            NoKeys => 0..0,
            One => 1..2,
            All | Pairs => 1..end,
            OfSubcommand => 2..3,
            OfScript => 3..4,
            // An argument that is not there is empty.
            Database => end..end + 1,
        };
        let step = if matches!(self.keys, Pairs) { 2 } else { 1 };
        places.step_by(step).map(move |place| args.get(place))
    }

    /// Whether a request for it writes, and replies with what its key has held.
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

    /// Whether it changes something.
    #[inline]
    pub fn writes(&self) -> bool {
        !matches!(self.scope, None | Some(Scope::Read))
    }

    /// How its arguments are written, each by itself.
    pub fn arguments(&self) -> impl Iterator<Item = &'static str> {
        let mut depth = 0;
        let ends = move |letter| {
            depth += i32::from(letter == '[') - i32::from(letter == ']');
            letter == ' ' && depth == 0
        };
        self.syntax.split(ends).skip(1)
    }

    /// Its place in the reply to COMMAND: the arity, and the first key, the last and the step between them.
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

/// Every command, in the order of the names.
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

/// The names as numbers, so that a command is found by a few comparisons.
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

/// The longest name that has a word of its own.
const NAME_BYTES_MAX: usize = 16;

/// The small letters of a name, in the order of names; 0 if it is too long.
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

/// Looks a command up.
///
/// # Errors
///
/// If there is none of this name.
#[inline]
pub fn find(name: &[u8]) -> Result<&'static Command, Error> {
    match WORDS.binary_search(&word(name)) {
        Ok(index) => Ok(&COMMANDS[index]),
        Err(_) => Err(unknown(name)),
    }
}

#[cold]
fn unknown(name: &[u8]) -> Error {
    let name = name[..name.len().min(64)].escape_ascii();
    Error::new(format!(
        "unknown command '{name}': this is a cache of strings, and COMMAND LIST tells what it can do"
    ))
}

impl Call<'_, '_> {
    /// Replies that all is done.
    ///
    /// # Errors
    ///
    /// None.
    pub fn ok(self) -> Called {
        self.pipeline.responses.bytes.extend_from_slice(OK);
        Ok(None)
    }

    /// How many owners must answer a read.
    #[inline]
    pub fn read_level(&self) -> Consistency {
        let settings = self.context.settings;
        match self.session.watched {
            None => settings
                .redis_consistency
                .unwrap_or(settings.read_consistency),
            // What a transaction is based on must not be older than what it is compared with.
            Some(_) => Consistency::Linearizable,
        }
    }

    /// How many owners must acknowledge a write.
    #[inline]
    pub fn write_level(&self) -> Consistency {
        let settings = self.context.settings;
        settings
            .redis_consistency
            .unwrap_or(settings.write_consistency)
    }

    /// Reads the key, and replies with something about it.
    ///
    /// # Errors
    ///
    /// For a bad key.
    #[inline]
    pub fn read(self, reply: Reply) -> Called {
        self.run(Action::Get, reply)
    }

    /// Carries out an action on the key.
    ///
    /// # Errors
    ///
    /// For a bad key.
    #[inline]
    pub fn run(self, action: Action<'_>, reply: Reply) -> Called {
        let key = &*self.session.stored(self.args.get(1))?;
        let hash = KeyHash::of(key);
        let command = KeyCommand {
            hash,
            key,
            consistency: match action {
                Action::Get | Action::Lease(_) => self.read_level(),
                _ => self.write_level(),
            },
            action,
        };
        let resp = self.session.resp;
        let format = RedisFormat { reply, resp };
        execute(&command, format, self.cluster, self.pipeline, self.context);
        Ok(None)
    }

    /// Has this done with the key.
    #[inline]
    fn have(self, effect: Effect<'_>) -> Called {
        match effect {
            Effect::Action(action, reply) => self.run(action, reply),
            Effect::Decided(_) => {
                let key = self.session.stored(self.args.get(1))?;
                let work = Work::Command(OwnedArgs::new(self.args));
                Ok(Some(Job::Change(self.update(&key, work))))
            }
        }
    }

    /// Checks that a request names no more keys than one may, and that there is room for the commands it takes.
    ///
    /// # Errors
    ///
    /// Which of the two is not so.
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

    /// Work on the key that is stored so.
    pub fn update(&self, key: &[u8], work: Work) -> Update<Plan> {
        let (moment, resp) = (Moment::of(self.context), self.session.resp);
        let cores = self.cluster.config().cores;
        Update::new(key, cores, Plan::new(work, moment, resp))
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
