//! The interpreter of this thread. It is made when the thread first sees a script.
//!
//! A script that pauses is a [`Coroutine`] in an interpreter of its own. So its memory is known and
//! limited however many others run, and is returned when it ends.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua, Thread};

use super::garbage::{SCHEDULE, Schedule};
use super::library::Saved;
use super::meter::{self, MEMORY_BYTES_MAX, Stop};
use super::script::{Hash, Script};
use super::stack::{self, Answer, Functions, Item, Stack};
use super::values::{Writer, push_reply};
use super::{Host, Input, adapters, lenient, library, numbers, room, varargs};
use crate::redis::parser::{Args, ArgsBuffer};
use crate::redis::reply::Error;
use crate::settings::ScriptCpuLimit;
use crate::telemetry::protocols;

/// How many compiled scripts a thread keeps. Beyond that it starts anew.
const SCRIPTS_MAX: usize = 1000;

/// The same for the length of their texts.
const SCRIPT_BYTES_MAX: usize = 2 << 20;

/// How much garbage a run may leave to the incremental collector.
const GARBAGE_BYTES_MAX: usize = 8 << 20;

/// The capacity of a buffer that is retained between runs.
const BUFFER_BYTES_KEPT: usize = 16 << 10;

/// How many values of the largest size a run may hold, beyond [`MEMORY_BYTES_MAX`].
const VALUES_MAX: usize = 4;

/// The longest error text that a script can raise.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Where [`Stack::call`] leaves its result.
const RESULT: i32 = 2;

/// The function of a coroutine. It is loaded before the prelude replaces `xpcall`.
const COROUTINE: &str = "local xpcall = xpcall
return function(on_error, script, keys, arguments)
    local has_succeeded, result = xpcall(script, on_error, keys, arguments)
    return has_succeeded, result
end";

thread_local! {
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

struct Interpreter {
    lua: Lua,
    on_error: Function,
    compiled: HashMap<Hash, (Arc<Script>, Function)>,
    script_bytes: usize,
    /// The heap's size after the last full collection.
    live_bytes: usize,
    buffers: Buffers,
}

/// The request and the reply of a command.
#[derive(Default)]
struct Buffers {
    request: ArgsBuffer,
    reply: Vec<u8>,
}

/// How far a run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Replied,
    /// Its host [waits](Host::waits).
    Paused,
}

/// A run that pauses when its host asks for that. Each step has the CPU time of a whole run.
pub struct Coroutine {
    script: Arc<Script>,
    paused: Paused,
    interpreter: Interpreter,
}

struct Paused {
    thread: Thread,
    /// `None` before the first step.
    state: Option<(Saved, Schedule)>,
    /// The memory limit, which all steps share.
    limit: Option<usize>,
}

impl Coroutine {
    /// # Errors
    ///
    /// If there is no memory for it.
    pub fn new(script: Arc<Script>) -> Result<Self, Error> {
        let make = || {
            let lua = library::interpreter()?;
            let chunk = lua.load(COROUTINE);
            let function = chunk
                .set_compiler(Compiler::new().set_debug_level(0))
                .call(())?;
            let thread = lua.create_thread(function)?;
            let interpreter = Interpreter::of(lua)?;
            // In a coroutine, Luau's shortcuts would bypass the prelude's `pcall` and `xpcall`.
            interpreter.lua.globals().set_safeenv(false);
            Ok((thread, interpreter))
        };
        let (thread, interpreter) = make().map_err(internal)?;
        Ok(Self {
            script,
            paused: Paused {
                thread,
                state: None,
                limit: None,
            },
            interpreter,
        })
    }

    /// Runs the next step, and appends the script's reply if it is the last.
    ///
    /// # Errors
    ///
    /// As [`run`].
    pub fn resume(
        &mut self,
        input: Input<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) -> Result<Progress, Error> {
        let _run = room::Run::begin(self.held());
        let paused = Some(&mut self.paused);
        let progress = self
            .interpreter
            .run(&self.script, paused, input, host, reply);
        self.interpreter.buffers = Buffers::default();
        progress
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.interpreter.lua.used_memory()
    }
}

/// Compiles a text whose SHA-1 is `hash`, unless this thread has it already.
///
/// # Errors
///
/// If it is no valid script.
pub fn compile(hash: Hash, text: &[u8]) -> Result<Arc<Script>, Error> {
    with_interpreter(|interpreter| {
        if let Some((script, _)) = interpreter.compiled.get(&hash) {
            return Ok(Arc::clone(script));
        }
        let script = Arc::new(Script::new(hash, text)?);
        interpreter.add(&script)?;
        Ok(script)
    })
}

/// The script with this SHA-1 in lowercase, if this thread has it.
pub fn compiled(hash: &[u8]) -> Option<Arc<Script>> {
    let find = |interpreter: &Interpreter| Some(Arc::clone(&interpreter.compiled.get(hash)?.0));
    INTERPRETER.with_borrow(|interpreter| find(interpreter.as_ref()?))
}

/// Runs a script and appends its reply.
///
/// # Errors
///
/// If it raises an error or exceeds a limit. The caller must then undo its commands, and discard
/// what was appended.
pub fn run(
    script: &Arc<Script>,
    input: Input<'_>,
    host: &mut dyn Host,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    with_interpreter(|interpreter| {
        let result = interpreter.run(script, None, input, host, reply);
        interpreter.tidy();
        result.map(drop)
    })
}

fn with_interpreter<R>(
    work: impl FnOnce(&mut Interpreter) -> Result<R, Error>,
) -> Result<R, Error> {
    INTERPRETER.with_borrow_mut(|interpreter| {
        let interpreter = match interpreter {
            Some(interpreter) => interpreter,
            None => interpreter.insert(Interpreter::new().map_err(internal)?),
        };
        let _run = room::Run::begin(interpreter.lua.used_memory());
        work(interpreter)
    })
}

#[cold]
fn internal(error: mlua::Error) -> Error {
    match error {
        mlua::Error::MemoryError(_) => meter::out_of_memory(),
        _ => Error::new(format!("the script interpreter failed: {error}")),
    }
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        Self::of(library::interpreter()?)
    }

    fn of(lua: Lua) -> mlua::Result<Self> {
        let functions = Functions::new(&lua)?;
        library::install(&lua, &functions)?;
        stack::meter_steps(&lua);
        Ok(Self {
            live_bytes: lua.used_memory(),
            lua,
            on_error: functions.on_error,
            compiled: HashMap::new(),
            script_bytes: 0,
            buffers: Buffers::default(),
        })
    }

    fn add(&mut self, script: &Arc<Script>) -> Result<(), Error> {
        room::check_text(&script.text)?;
        let bytecode = bytecode_of(&script.source()).map_err(|error| match error {
            mlua::Error::SyntaxError { message, .. } => Error::new(format!(
                "Error compiling script (new function): user_script:{message}"
            )),
            error => internal(error),
        })?;
        if self.compiled.len() == SCRIPTS_MAX || self.script_bytes > SCRIPT_BYTES_MAX {
            self.compiled.clear();
            self.script_bytes = 0;
        }
        // Loading looks up the script's globals, which can run the prelude's code.
        meter::start(ScriptCpuLimit::Given(Duration::from_secs(1)));
        let chunk = self.lua.load(bytecode).set_name("=user_script");
        let function = chunk.set_mode(ChunkMode::Binary).into_function();
        let entry = (Arc::clone(script), function.map_err(internal)?);
        self.compiled.insert(script.hash, entry);
        self.script_bytes += script.text.len();
        Ok(())
    }

    fn run(
        &mut self,
        script: &Arc<Script>,
        mut paused: Option<&mut Paused>,
        input: Input<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) -> Result<Progress, Error> {
        let Some((_, function)) = self.compiled.get(&script.hash) else {
            self.add(script)?;
            return self.run(script, paused, input, host, reply);
        };
        let (lua, buffers) = (&self.lua, &mut self.buffers);
        let bytes_max = MEMORY_BYTES_MAX + VALUES_MAX * input.value_bytes_max;
        // The arguments of a command are addressed with 32 bits.
        let bytes_max = bytes_max.min(i32::MAX as usize).min(room::bytes_max());
        let (mut result, mut refusal) = (Ok(Progress::Paused), None);
        let (may_pause, resumed) = (paused.is_some(), paused.as_ref().and_then(|it| it.state));
        match resumed {
            Some((saved, _)) => saved.restore(),
            None => library::begin_run(input.seed),
        }
        adapters::begin_run(input.keys.len() + input.arguments.len() > 0);
        let ran = stack::with(lua, &self.on_error, function, |stack| {
            let mut heap_bytes_max = bytes_max;
            let schedule = resumed.map(|(_, schedule)| schedule).unwrap_or_else(|| {
                push_texts(stack, input.keys);
                push_texts(stack, input.arguments);
                if input.may_be_put_off {
                    heap_bytes_max = room::allow_put_off(bytes_max);
                }
                Schedule::new(stack.heap_bytes(), heap_bytes_max)
            });
            let limit = match &mut paused {
                Some(paused) => *paused.limit.get_or_insert(lua.used_memory() + bytes_max),
                None => lua.used_memory() + heap_bytes_max,
            };
            // This fails only for an allocator that is not mlua's.
            let _ = lua.set_memory_limit(limit);
            SCHEDULE.set(Some(schedule));
            meter::start(input.cpu_limit);
            let mut on_command = |stack: &mut Stack| {
                let called = meter::command(|| buffers.command(stack, host, bytes_max, may_pause));
                called.unwrap_or_else(|error| {
                    meter::stop(Stop::Refused);
                    refusal.get_or_insert(error);
                    stack.push(Item::Nil);
                    Answer::Error
                })
            };
            let ended = match &paused {
                Some(paused) => stack.resume(&paused.thread, &mut on_command),
                None => Some(stack.call(&mut on_command)),
            };
            let _ = lua.set_memory_limit(0);
            let schedule = SCHEDULE.take();
            if let Some(paused) = paused {
                paused.state = schedule.map(|schedule| (Saved::now(), schedule));
            }
            let mut writer = Writer {
                host,
                resp: input.resp,
                script_resp: library::script_resp(),
                out: reply,
            };
            result = match ended {
                Some(Ok(())) => writer.value(stack, RESULT, 0).map(|()| Progress::Replied),
                Some(Err(line)) => Err(raised(stack, script, line)),
                None => Ok(Progress::Paused),
            };
        });
        if let Some((refusal, command)) = host.take_refusal() {
            result = result
                .inspect(|_| refusal.report_caught(command, input.seed))
                .map_err(|error| error.after_refusal(refusal, command));
        }
        if meter::stopped().is_some_and(|it| it != Stop::PutOff) && refusal.is_none() {
            protocols::count_stopped_script();
        }
        match meter::stopped() {
            Some(Stop::CpuTime) => Err(meter::out_of_time(input.cpu_limit.run())),
            Some(Stop::Memory | Stop::Refused | Stop::PutOff) => {
                Err(refusal.unwrap_or_else(meter::out_of_memory))
            }
            None => ran.map_err(internal).and(result),
        }
    }

    /// Gives back what a large run took.
    fn tidy(&mut self) {
        if self.buffers.request.held() + self.buffers.reply.capacity() > BUFFER_BYTES_KEPT {
            self.buffers = Buffers::default();
        }
        if self.lua.used_memory() > self.live_bytes + GARBAGE_BYTES_MAX {
            // Luau has no finalizers, so this runs no script and cannot fail.
            let _ = self.lua.gc_collect();
            self.live_bytes = self.lua.used_memory();
        }
    }
}

fn bytecode_of(source: &[u8]) -> mlua::Result<Vec<u8>> {
    static FLAGS: Once = Once::new();
    // Otherwise Luau takes a field of a local table for a constant, although a metamethod has written it.
    FLAGS.call_once(|| _ = Lua::set_fflag("LuauCompileTableFoldFix", true));
    let compiler = Compiler::new().set_disabled_builtins(adapters::WITHOUT_SHORTCUT);
    let compile = |source: &[u8]| {
        compiler.compile(source).or_else(|error| {
            let source = lenient::strings(source);
            (compiler.compile(&source))
                .or_else(|_| compiler.compile(lenient::statements(&source)))
                .map_err(|_| error)
        })
    };
    // A declaration does not fit before a return type, which is Luau's own syntax.
    let with_arg = varargs::declare_arg(source).and_then(|source| compile(&source).ok());
    with_arg.map_or_else(|| compile(source), Ok)
}

fn push_texts(stack: &mut Stack, texts: Args<'_>) {
    let list = stack.push_list(texts.len());
    for (index, text) in (1..).zip(texts.from(0)) {
        stack.push(Item::Text(text));
        stack.set_index(list, index);
    }
}

impl Buffers {
    /// Runs the command on the stack and pushes its reply.
    fn command(
        &mut self,
        stack: &mut Stack,
        host: &mut dyn Host,
        bytes_max: usize,
        may_pause: bool,
    ) -> Result<Answer, Error> {
        self.request.clear();
        self.reply.clear();
        let mut mistake = (stack.top() == 0)
            .then_some("Please specify at least one argument for this redis lib call");
        for slot in 1..=stack.top() {
            let fits = |bytes| bytes <= bytes_max && room::admits(bytes);
            match stack.get(slot) {
                Item::Text(text) if !fits(self.request.get().size() + text.len()) => {
                    return Err(meter::out_of_memory());
                }
                Item::Text(text) => self.request.push(text),
                Item::Number(number) => self.request.push(numbers::exact(number).bytes()),
                _ => mistake = Some("Lua redis lib command arguments must be strings or integers"),
            }
        }
        match mistake {
            Some(mistake) => Error::new(mistake).write(&mut self.reply),
            None if may_pause
                && stack.can_yield()
                && host.waits(self.request.get(), library::script_resp()) =>
            {
                return Ok(Answer::Later);
            }
            None => host.call(self.request.get(), library::script_resp(), &mut self.reply)?,
        }
        push_reply(stack, &mut &self.reply[..]);
        Ok(match self.reply.starts_with(b"-") {
            true => Answer::Error,
            false => Answer::Reply,
        })
    }
}

/// The reply for an error that the script did not catch.
#[cold]
fn raised(stack: &mut Stack, script: &Script, line: u32) -> Error {
    let text = |text: &[u8]| {
        String::from_utf8_lossy(&text[..text.len().min(ERROR_BYTES_MAX)]).into_owned()
    };
    let message = match stack.get(RESULT) {
        Item::Table => match stack.push_field(RESULT, c"err") {
            Item::Text(reply) => text(reply),
            _ => "ERR unknown error".to_owned(),
        },
        Item::Text(message) => format!("ERR {}", text(message)).replace(
            "attempt to modify a readonly",
            "Attempt to modify a readonly",
        ),
        Item::Number(number) => {
            let number = numbers::rounded(number, numbers::LUA_DIGITS);
            format!("ERR {}", number.as_str())
        }
        Item::Boolean(is_so) => format!("ERR {is_so}"),
        Item::Nil => "ERR nil".to_owned(),
        Item::Null | Item::Other => "ERR unknown error".to_owned(),
    };
    let hash = script.hash.escape_ascii();
    Error::of_script(format!("{message} script: {hash}, on @user_script:{line}."))
}
