//! Luau's value stack, behind checks that make it safe to use.
//!
//! A run passes its inputs, its commands, their replies and its JSON through here, without the handle
//! and the protected call that mlua spends on each value.
//!
//! Luau raises errors as C++ exceptions, also when an allocation exceeds the memory limit. They
//! unwind through Rust frames like a panic. A [`Stack`] exists only inside a protected call, which
//! catches them.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;

use mlua::{Function, Lua, Table, Thread, ffi};

use super::garbage::SCHEDULE;
use super::meter::{self, Stop};
use super::numbers::{self, LUA_DIGITS};
use super::room;

/// How many calls lie between a failing function and the script at most, unless it recurses.
const FRAMES_SEARCHED: c_int = 16;

/// The stack of the function that is running. Its slots count from 1.
pub struct Stack(*mut ffi::lua_State);

/// The value in a slot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(&'a [u8]),
    Table,
    /// `cjson.null`
    Null,
    Other,
}

/// Runs the command whose arguments are on the stack.
type OnCommand<'a> = &'a mut dyn FnMut(&mut Stack) -> Answer;

/// What has become of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// Its reply is on the stack.
    Reply,
    /// The same, but the reply is an error.
    Error,
    /// The stack is unchanged. The coroutine yields, and asks again when it is resumed.
    Later,
}

thread_local! {
    /// Points to the [`OnCommand`] of [`Stack::call`] or [`Stack::resume`], while that runs and it is not in use.
    static ON_COMMAND: Cell<*mut c_void> = const { Cell::new(ptr::null_mut()) };
    /// The line of the script at which the last uncaught error was raised, or 0.
    static FAILED_LINE: Cell<u32> = const { Cell::new(0) };
}

/// Sets [`ON_COMMAND`] back, also when unwinding.
struct Restore(*mut c_void);

impl Drop for Restore {
    fn drop(&mut self) {
        ON_COMMAND.set(self.0);
    }
}

/// The functions that are written against the stack.
pub struct Functions {
    /// `redis.call`
    pub call: Function,
    /// `redis.pcall`
    pub pcall: Function,
    /// The error handler for [`Stack::call`].
    pub on_error: Function,
}

impl Functions {
    pub fn new(lua: &Lua) -> mlua::Result<Self> {
        // SAFETY: each of them follows the protocol of a C function, and returns what it pushed.
        unsafe {
            Ok(Self {
                call: lua.exec_raw((), push_command::<true>)?,
                pcall: lua.exec_raw((), push_command::<false>)?,
                on_error: lua.create_c_function(note_line)?,
            })
        }
    }
}

/// A library function with one result, for those that convert too many values to go through mlua.
pub trait Converter {
    /// Pushes the result for the arguments on the stack.
    ///
    /// # Errors
    ///
    /// A message that the script can catch.
    fn convert(stack: &mut Stack) -> Result<(), String>;
}

/// Makes a function that returns true and its result, or false and a message, as the prelude expects.
pub fn converter<C: Converter>(lua: &Lua) -> mlua::Result<Function> {
    // SAFETY: it follows the protocol of a C function, and returns what it pushed.
    unsafe { lua.create_c_function(convert::<C>) }
}

/// Prepares the arguments of a function in Luau's library.
pub trait Adapter {
    /// # Errors
    ///
    /// The message to raise instead of calling the function.
    fn adapt(stack: &mut Stack) -> Result<(), &'static CStr>;
}

/// Puts an adapter before a function of `library` that Luau implements in C, without upvalues.
pub fn adapt<A: Adapter>(lua: &Lua, library: &Table, name: &'static CStr) -> mlua::Result<()> {
    let key = name.to_string_lossy();
    // SAFETY: the original is on the stack, and the closure takes its place.
    let function: Function = unsafe {
        lua.exec_raw(library.get::<Function>(&*key)?, |state| {
            assert!(ffi::lua_tocfunction(state, 1).is_some());
            assert!(ffi::lua_getupvalue(state, 1, 1).is_null());
            ffi::lua_pushcclosured(state, adapted::<A>, name.as_ptr(), 1);
        })
    }?;
    library.set(key, function)
}

/// Makes the interpreter ask the [`meter`] at each call, turn of a loop and step of a pattern, and
/// tell the [`room`] of each allocation.
pub fn meter_steps(lua: &Lua) {
    // SAFETY: the state lives as long as `lua`, and mlua sets these callbacks only when asked to.
    let callbacks = unsafe { &mut *ffi::lua_callbacks(lua.state()) };
    callbacks.interrupt = Some(interrupt);
    callbacks.onallocate = Some(on_allocate);
}

/// Calls `use_stack` with a stack that holds `on_error` and `function`.
///
/// # Errors
///
/// If Luau raises an error outside [`Stack::call`].
pub fn with(
    lua: &Lua,
    on_error: &Function,
    function: &Function,
    use_stack: impl FnOnce(&mut Stack),
) -> mlua::Result<()> {
    // SAFETY: `exec_raw` makes a protected call, and `Stack` stays within its frame.
    unsafe {
        lua.exec_raw((on_error, function), |state| {
            use_stack(&mut Stack(state));
            ffi::lua_settop(state, 0);
        })
    }
}

impl Stack {
    /// The last slot.
    pub fn top(&self) -> c_int {
        // SAFETY: the state is that of a running function.
        unsafe { ffi::lua_gettop(self.0) }
    }

    /// Drops the slots after `top`.
    pub fn truncate(&mut self, top: c_int) {
        assert!((0..=self.top()).contains(&top));
        // SAFETY: the stack only shrinks.
        unsafe { ffi::lua_settop(self.0, top) }
    }

    pub fn get(&self, slot: c_int) -> Item<'_> {
        if !(1..=self.top()).contains(&slot) {
            return Item::Nil;
        }
        // SAFETY: the slot exists. It keeps a string alive, and cannot change while `self` is borrowed.
        unsafe {
            match ffi::lua_type(self.0, slot) {
                ffi::LUA_TNIL => Item::Nil,
                ffi::LUA_TBOOLEAN => Item::Boolean(ffi::lua_toboolean(self.0, slot) != 0),
                ffi::LUA_TNUMBER => Item::Number(ffi::lua_tonumber(self.0, slot)),
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let start = ffi::lua_tolstring(self.0, slot, &raw mut length);
                    Item::Text(std::slice::from_raw_parts(start.cast(), length))
                }
                ffi::LUA_TTABLE => Item::Table,
                // Scripts can reach no other value of this type.
                ffi::LUA_TLIGHTUSERDATA => Item::Null,
                _ => Item::Other,
            }
        }
    }

    /// What `type` returns for the value in a slot.
    pub fn type_name(&self, slot: c_int) -> &str {
        assert!((1..=self.top()).contains(&slot));
        // SAFETY: the slot exists, and the names of types are constants.
        let name =
            unsafe { CStr::from_ptr(ffi::lua_typename(self.0, ffi::lua_type(self.0, slot))) };
        name.to_str().unwrap_or_default()
    }

    /// A number, or a string that holds one.
    pub fn number(&self, slot: c_int) -> Option<f64> {
        if !(1..=self.top()).contains(&slot) {
            return None;
        }
        let mut is_number = 0;
        // SAFETY: the slot exists, and Luau does not change it.
        let number = unsafe { ffi::lua_tonumberx(self.0, slot, &raw mut is_number) };
        (is_number != 0).then_some(number)
    }

    /// The length of a table's list.
    pub fn length(&self, table: c_int) -> usize {
        // SAFETY: the table exists.
        unsafe { ffi::lua_objlen(self.with_table(table, 0), table) }
    }

    /// The size of all objects, garbage included.
    pub fn heap_bytes(&self) -> usize {
        // SAFETY: the state is that of a running function. A negative category stands for all.
        unsafe { ffi::lua_totalbytes(self.0, -1) }
    }

    /// Overwrites a slot.
    pub fn replace(&mut self, slot: c_int, item: Item<'_>) {
        assert!((1..=self.top()).contains(&slot));
        self.push(item);
        // SAFETY: the slot and the value exist.
        unsafe { ffi::lua_replace(self.0, slot) }
    }

    /// Pushes a value. [`Item::Table`] makes an empty table, and [`Item::Other`] nil.
    pub fn push(&mut self, item: Item<'_>) {
        // SAFETY: there is room for one value. Luau copies the text.
        unsafe {
            ffi::lua_rawcheckstack(self.0, 1);
            match item {
                Item::Nil | Item::Other => ffi::lua_pushnil(self.0),
                Item::Boolean(is_so) => ffi::lua_pushboolean(self.0, is_so.into()),
                Item::Number(number) => ffi::lua_pushnumber(self.0, number),
                Item::Text(text) => ffi::lua_pushlstring_(self.0, text.as_ptr().cast(), text.len()),
                Item::Table => ffi::lua_newtable(self.0),
                Item::Null => ffi::lua_pushlightuserdata(self.0, ptr::null_mut()),
            }
        }
    }

    /// Pushes a table with room for a list, and returns its slot.
    pub fn push_list(&mut self, length: usize) -> c_int {
        // SAFETY: there is room for one value. Luau refuses a length that is too large.
        unsafe {
            ffi::lua_rawcheckstack(self.0, 1);
            ffi::lua_createtable(self.0, length.try_into().unwrap_or(0), 0);
        }
        self.top()
    }

    /// The state, if `table` holds a table with `values` slots after it.
    fn with_table(&self, table: c_int, values: c_int) -> *mut ffi::lua_State {
        let exists = (1..=self.top() - values).contains(&table);
        // SAFETY: the slot exists.
        assert!(exists && unsafe { ffi::lua_type(self.0, table) } == ffi::LUA_TTABLE);
        self.0
    }

    /// Moves the last value into a table.
    pub fn set_index(&mut self, table: c_int, index: c_int) {
        // SAFETY: the table and the value exist.
        unsafe { ffi::lua_rawseti_(self.with_table(table, 1), table, index) }
    }

    /// Moves the last two values into a table, as a key and its value.
    pub fn set_entry(&mut self, table: c_int) {
        // SAFETY: the table, the key and the value exist.
        unsafe { ffi::lua_rawset(self.with_table(table, 2), table) }
    }

    /// Pushes a table's element. Like all reads here, it runs no metamethod.
    pub fn push_index(&mut self, table: c_int, index: c_int) -> Item<'_> {
        // SAFETY: the table exists, and there is room for one value.
        unsafe {
            ffi::lua_rawcheckstack(self.0, 1);
            ffi::lua_rawgeti_(self.with_table(table, 0), table, index);
        }
        self.get(self.top())
    }

    /// Pushes a table's field.
    pub fn push_field(&mut self, table: c_int, name: &CStr) -> Item<'_> {
        // SAFETY: the table exists, and there is room for one value.
        unsafe {
            ffi::lua_rawcheckstack(self.0, 1);
            ffi::lua_rawgetfield(self.with_table(table, 0), table, name.as_ptr());
        }
        self.get(self.top())
    }

    /// Pushes the key and the value of a table's next entry, and returns the cursor after it. The
    /// first cursor is 0.
    pub fn push_entry(&mut self, table: c_int, cursor: u32) -> Option<u32> {
        let cursor = c_int::try_from(cursor).ok()?;
        // SAFETY: the table exists, and there is room for two values. Luau checks the cursor's range.
        let next = unsafe {
            ffi::lua_rawcheckstack(self.0, 2);
            ffi::lua_rawiter(self.with_table(table, 0), table, cursor)
        };
        next.try_into().ok()
    }

    /// Calls the function in slot 2 with the values after it, and puts its result in its place.
    ///
    /// # Errors
    ///
    /// The line at which it failed. Its error is then in slot 2.
    pub fn call(&mut self, mut on_command: OnCommand<'_>) -> Result<(), u32> {
        assert!(self.top() >= 2);
        let _restore = Restore(ON_COMMAND.replace((&raw mut on_command).cast()));
        FAILED_LINE.set(0);
        // SAFETY: the handler, the function and its arguments exist.
        match unsafe { ffi::lua_pcall(self.0, self.top() - 2, 1, 1) } {
            ffi::LUA_OK => Ok(()),
            _ => Err(FAILED_LINE.get()),
        }
    }

    /// Like [`Stack::call`], but `None` if the coroutine has yielded. Its function gets the values on
    /// the stack when it starts, and returns whether it has succeeded and one result.
    pub fn resume(
        &mut self,
        coroutine: &Thread,
        mut on_command: OnCommand<'_>,
    ) -> Option<Result<(), u32>> {
        assert!(self.top() <= ffi::LUA_MINSTACK / 2);
        let _restore = Restore(ON_COMMAND.replace((&raw mut on_command).cast()));
        FAILED_LINE.set(0);
        let inner = coroutine.state();
        // SAFETY: the handle keeps the coroutine alive. A new one has room for these few values, and
        // so has this stack for two. Luau refuses to resume one that has ended.
        unsafe {
            assert!(ffi::lua_mainthread(inner) == ffi::lua_mainthread(self.0));
            let is_new = ffi::lua_status(inner) == ffi::LUA_OK;
            let count = if is_new { self.top() } else { 0 };
            ffi::lua_xmove(self.0, inner, count);
            self.truncate(0);
            let results = match ffi::lua_resume_(inner, self.0, count) {
                ffi::LUA_YIELD => return None,
                ffi::LUA_OK => 2,
                _ => {
                    self.push(Item::Boolean(false));
                    1
                }
            };
            assert!(ffi::lua_gettop(inner) >= results);
            ffi::lua_xmove(inner, self.0, results);
        }
        let has_succeeded = self.get(1) == Item::Boolean(true);
        Some(has_succeeded.then_some(()).ok_or(FAILED_LINE.get()))
    }

    /// Whether the running function may answer [`Answer::Later`]. It may not below a metamethod, or a
    /// callback of a function in C.
    pub fn can_yield(&self) -> bool {
        // SAFETY: the state is that of a running function.
        unsafe { ffi::lua_isyieldable(self.0) != 0 }
    }
}

fn push_command<const RAISES: bool>(state: *mut ffi::lua_State) {
    extern "C-unwind" fn again<const RAISES: bool>(state: *mut ffi::lua_State, _: c_int) -> c_int {
        command::<RAISES>(state)
    }
    // SAFETY: a new frame has room for one value. A continuation gets the stack that has yielded.
    unsafe {
        ffi::lua_pushcclosurek(
            state,
            command::<RAISES>,
            ptr::null(),
            0,
            Some(again::<RAISES>),
        )
    }
}

extern "C-unwind" fn command<const RAISES: bool>(state: *mut ffi::lua_State) -> c_int {
    let taken = Restore(ON_COMMAND.replace(ptr::null_mut()));
    // SAFETY: the lender is running and does not use what it lent. No other call can: it is taken.
    let Some(on_command) = (unsafe { taken.0.cast::<OnCommand<'_>>().as_mut() }) else {
        return 0;
    };
    let mut stack = Stack(state);
    let answer = on_command(&mut stack);
    drop(taken);
    if answer == Answer::Later {
        // SAFETY: Luau checks that the thread can yield.
        return unsafe { ffi::lua_yield(state, 0) };
    }
    assert!(stack.top() > 0);
    if RAISES && answer == Answer::Error {
        // SAFETY: the error is on the stack.
        unsafe { ffi::lua_error(state) }
    }
    1
}

extern "C-unwind" fn convert<C: Converter>(state: *mut ffi::lua_State) -> c_int {
    let mut stack = Stack(state);
    // Its time may grow with its input.
    meter::check_soon();
    let converted = C::convert(&mut stack);
    if let Err(message) = &converted {
        stack.push(Item::Text(message.as_bytes()));
    }
    stack.push(Item::Boolean(converted.is_ok()));
    assert!(stack.top() >= 2);
    // SAFETY: the two values that change places exist.
    unsafe { ffi::lua_insert(state, -2) };
    2
}

extern "C-unwind" fn adapted<A: Adapter>(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `adapt` has stored a C function that needs nothing but its arguments, so it can run in
    // this frame.
    unsafe {
        match A::adapt(&mut Stack(state)) {
            Ok(()) => ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1))
                .map_or(0, |original| original(state)),
            Err(message) => ffi::luaL_error(state, c"%s".as_ptr(), message.as_ptr()),
        }
    }
}

extern "C-unwind" fn note_line(state: *mut ffi::lua_State) -> c_int {
    // Only the script has line numbers: the prelude is compiled without them.
    let line = (1..=FRAMES_SEARCHED).find_map(|level| {
        // SAFETY: zeros are valid for all fields, and Luau checks the level.
        let line = unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            ffi::lua_getinfo(state, level, c"l".as_ptr(), &raw mut frame);
            frame.currentline
        };
        u32::try_from(line).ok().filter(|&line| line > 0)
    });
    FAILED_LINE.set(line.unwrap_or(0));
    Stack(state).top().min(1)
}

extern "C-unwind" fn interrupt(state: *mut ffi::lua_State, collector_phase: c_int) {
    if collector_phase >= 0 {
        // The collector must not be unwound. It runs after large allocations, which take time.
        meter::check_soon();
        collect_if_due(state);
    } else if !meter::step() {
        Stack(state).push(Item::Text(b"the script was stopped"));
        // SAFETY: the error is on the stack, and Luau allows errors at these interrupts.
        unsafe { ffi::lua_error(state) }
    }
}

extern "C-unwind" fn on_allocate(
    state: *mut ffi::lua_State,
    _block: *mut c_void,
    _old_bytes: usize,
    _new_bytes: usize,
    _category: u8,
    _kind: c_int,
    _tag: c_int,
) {
    room::note_heap(Stack(state).heap_bytes());
}

/// Follows the [`SCHEDULE`], before and after each step of Luau's collector.
fn collect_if_due(state: *mut ffi::lua_State) {
    let Some(mut schedule) = SCHEDULE.get() else {
        return;
    };
    let stack = Stack(state);
    // SAFETY: where a step may run, any step may, so a whole collection may too. It raises no error.
    let collector = |order| unsafe { ffi::lua_gc(state, order, 0) };
    if stack.heap_bytes() >= schedule.due {
        collector(ffi::LUA_GCCOLLECT);
        schedule = schedule.after(stack.heap_bytes());
        SCHEDULE.set(Some(schedule));
    }
    // A collector that rests until the heap has doubled would not call in time.
    if 2 * stack.heap_bytes() > schedule.due && collector(ffi::LUA_GCISPAUSED) != 0 {
        collector(ffi::LUA_GCRESTART);
    }
}

unsafe extern "C-unwind" {
    #[link_name = "__real__Z10luaD_throwP9lua_Statei"]
    fn throw(state: *mut ffi::lua_State, status: c_int) -> !;
}

/// Comes before Luau's `luaD_throw`, to stop a run as soon as an allocation fails. Later is too late:
/// Luau and mlua turn some of these failures into errors that a script could take for others.
// SAFETY: only the linker's `--wrap` uses this name, and the signature is that of the original.
#[unsafe(export_name = "__wrap__Z10luaD_throwP9lua_Statei")]
unsafe extern "C-unwind" fn note_and_throw(state: *mut ffi::lua_State, status: c_int) -> ! {
    if status == ffi::LUA_ERRMEM {
        meter::stop(Stop::Memory);
    }
    // SAFETY: these are Luau's own arguments.
    unsafe { throw(state, status) }
}

/// Replaces Luau's `lua_tointegerx`, through which its library reads every position and count. The
/// original casts to 32 bits, so on x86 every larger number becomes the most negative one.
// SAFETY: only the linker's `--wrap` uses this name, and the signature is that of the original.
#[unsafe(export_name = "__wrap_lua_tointegerx")]
unsafe extern "C" fn saturated(
    state: *mut ffi::lua_State,
    slot: c_int,
    is_number: *mut c_int,
) -> c_int {
    // SAFETY: both functions ask the same of their arguments.
    unsafe { ffi::lua_tonumberx(state, slot, is_number) as c_int }
}

/// Replaces Luau's `luai_num2str`, through which every number becomes a string: in `..`, `tostring`,
/// `table.concat` and the string library. Luau prints up to 17 digits where Redis prints 14, and has
/// no option for it, so `build.rs` has the linker send its calls here.
// SAFETY: only the linker's `--wrap` uses this name, and the signature is that of the original.
#[unsafe(export_name = "__wrap__Z12luai_num2strPcd")]
unsafe extern "C" fn write_number(buffer: *mut c_char, number: f64) -> *mut c_char {
    const LUAI_MAXNUM2STR: usize = 48;
    const { assert!(numbers::Text::BYTES_MAX < LUAI_MAXNUM2STR) };
    let text = numbers::rounded(number, LUA_DIGITS);
    let text = text.bytes();
    // SAFETY: Luau passes a buffer of `LUAI_MAXNUM2STR` bytes.
    unsafe {
        ptr::copy_nonoverlapping(text.as_ptr(), buffer.cast(), text.len());
        buffer.add(text.len())
    }
}
