//! Runs scripts again and again, with another allocation failing each time. A run gives its usual
//! reply or the error for a lack of memory, and leaves a sound heap. `.ci/sanitize address` runs these
//! tests under AddressSanitizer.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use mlua::ffi::{self, lua_State};
use proptest::collection::vec;
use proptest::prelude::*;

use super::allocations::HOOK;
use super::garbage::SCHEDULE;
use super::*;
use crate::redis::parser::ArgsBuffer;

unsafe extern "C-unwind" {
    /// Asserts Luau's invariants for every object.
    #[link_name = "_Z13luaC_validateP9lua_State"]
    fn validate(state: *mut lua_State);
}

thread_local! {
    /// The allocations of this run so far, and the numbers of those that fail.
    static COUNT: Cell<usize> = const { Cell::new(0) };
    static FAILING: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
    static STATE: Cell<*mut lua_State> = const { Cell::new(std::ptr::null_mut()) };
}

/// Answers `FAIL` with an error, and all else with a reply of every type.
struct EveryType;

impl Host for EveryType {
    fn call(&mut self, request: Args<'_>, _: Resp, reply: &mut Vec<u8>) -> Result<(), Error> {
        reply.extend_from_slice(match request.get(0) {
            b"FAIL" => b"-ERR failed\r\n",
            _ => b"*7\r\n:1\r\n$4\r\nbulk\r\n+FINE\r\n,1.5\r\n%2\r\n$1\r\na\r\n#t\r\n:2\r\n*1\r\n:3\r\n~1\r\n$1\r\nm\r\n$-1\r\n",
        });
        Ok(())
    }

    fn charge(&mut self, _: usize) -> Result<(), Error> {
        Ok(())
    }
}

fn fail_as_planned(state: *mut lua_State) -> bool {
    STATE.set(state);
    let (first, end) = FAILING.get();
    SCHEDULE.get().is_some() && (first..end).contains(&COUNT.replace(COUNT.get() + 1))
}

/// Makes the next point at which Luau may collect a full collection.
fn collect_next(state: *mut lua_State) -> bool {
    if let Some(mut schedule) = SCHEDULE.get() {
        schedule.due = 0;
        SCHEDULE.set(Some(schedule));
        // SAFETY: this only lowers the collector's threshold.
        unsafe { ffi::lua_gc(state, ffi::LUA_GCRESTART, 0) };
    }
    false
}

fn reply_to(script: &std::sync::Arc<Script>, failing: Range<usize>) -> Result<String, String> {
    let mut args = ArgsBuffer::default();
    for argument in ["key", "7", "two words", "-1.5"] {
        args.push(argument.as_bytes());
    }
    let input = Input {
        keys: args.get().first(1),
        arguments: args.get().without(1),
        resp: Resp::V3,
        seed: 1,
        cpu_limit: ScriptCpuLimit::Given(Duration::from_secs(60)),
        value_bytes_max: 0,
        may_be_put_off: false,
    };
    COUNT.set(0);
    FAILING.set((failing.start, failing.end));
    let mut reply = Vec::new();
    let ended = run(script, input, &mut EveryType, &mut reply);
    // SAFETY: the state belongs to this thread's interpreter, which is idle. Every run allocates.
    unsafe {
        validate(STATE.get());
        // Strings that remained would not be allocated again.
        ffi::lua_gc(STATE.get(), ffi::LUA_GCCOLLECT, 0);
    }
    let reply = ended.map(|()| reply.escape_ascii().to_string());
    reply.map_err(|error| format!("{error:?}"))
}

/// Returns the usual reply. The interpreter is new, so that what grows only once can fail too.
fn fail_each_allocation(text: &str) -> Result<String, String> {
    let trials = || {
        let script = compile(hash_of(text.as_bytes()), text.as_bytes());
        let script = script.map_err(|error| format!("{error:?}"))?;
        HOOK.set(Some(fail_as_planned));
        let mut replies = Vec::new();
        for first in 0.. {
            // Either no memory is left, or there is enough for the next, smaller objects.
            replies.push((first, reply_to(&script, first..usize::MAX)));
            if COUNT.get() <= first {
                break;
            }
            replies.push((first, reply_to(&script, first..first + 1)));
        }
        let (_, usual) = replies.pop().unwrap();
        let lack = Err(format!("{:?}", meter::out_of_memory()));
        assert_ne!(usual, lack, "{text}");
        assert!(replies.is_empty() || replies.iter().any(|(_, reply)| *reply == lack));
        replies.retain(|(_, reply)| *reply != usual && *reply != lack);
        assert_eq!(replies, [], "{text}");
        HOOK.set(Some(collect_next));
        assert_eq!(reply_to(&script, 0..0), usual, "{text}");
        usual
    };
    std::thread::scope(|scope| scope.spawn(trials).join().unwrap())
}

fn check_all(texts: &[&str]) {
    for text in texts {
        let usual = fail_each_allocation(text);
        assert!(usual.is_ok(), "{text}: {usual:?}");
    }
}

#[test]
fn tables_stay_whole() {
    check_all(&[
        "local t = {} for i = 1, 128 do t[i] = i end for i = 41, 128 do t[i] = nil end t.a = 1 return t",
        "local t = {} for i = 9, 1, -1 do t[i] = i t['k' .. i] = i end table.insert(t, 2, 0) table.sort(t) return t",
        "local function f(...) return {n = 1, ...} end return f(unpack(f(1, 2, 3, 4, 5)))",
        "local t = setmetatable({}, {__mode = 'v', __index = function(t, k) return {k} end}) t.a = t.b return t.c",
    ]);
}

#[test]
fn calls_and_errors_unwind() {
    check_all(&[
        "local function f(n) if n == 0 then return 0 end return (function() return n end)() + f(n - 1) end return f(20)",
        "local function f(...) return arg end return f(unpack({}, 1, 300)).n",
        "return {pcall(function() return 1 + {} end)}",
        "return {xpcall(function() error({'a'}) end, function(problem) return problem[1] .. 1 end)}",
        "return {pcall(pcall, error, {err = 'a' .. 1})}",
        "return {pcall(function() return missing end)}",
        "return {pcall(unpack, {1}, 1, 300)}",
    ]);
}

#[test]
fn string_functions_unwind() {
    check_all(&[
        "local s = ('ab'):rep(400) return {s:upper():reverse():sub(2, 700), ('%s%q%5d'):format(s, s, 1)}",
        "return {(('a.'):rep(300):gsub('%.', '%-%0')), (('a b'):gsub('%w', function(c) return c .. 1 end))}",
        "local t = {} for k, v in ('a=1 b=2'):gmatch('(%w)=(%w)') do t[#t + 1] = k .. v end return table.concat(t, ('-'):rep(600))",
        "return {('a'):rep(400):find(('a'):rep(200)), ('abc'):match('(b)(c)'), ('a'):rep(200):byte(1, -1)}",
    ]);
}

#[test]
fn our_libraries_unwind() {
    check_all(&[
        r#"return cjson.encode(cjson.decode('{"a":[1,"b",{"c":null}],"d":"\\u00e9"}'))"#,
        "return cjson.encode(cjson.decode(('[1,{\"a\":'):rep(40) .. 0.5 .. ('}]'):rep(40)))",
        "return {cjson.decode(1.5), select(2, pcall(cjson.encode, {{[{}] = 1}}))}",
        "return cmsgpack.unpack(cmsgpack.pack({1, 'a', {b = {2}}}, 'c'))",
        "return {cmsgpack.unpack_limit(('\\161a'):rep(70), 60)}",
        "return {struct.unpack('>sBc0d', struct.pack('>sBc0d', 'a' .. 1, 1, 2, 1.5))}",
        "return {bit.tohex(bit.bor('1', 2)), redis.sha1hex(1.5), redis.log(0, 2.5), math.random(9)}",
        "return {select(2, pcall(cjson.decode, '[')), select(2, pcall(struct.pack, 'i', {}))}",
    ]);
}

#[test]
fn commands_and_replies_unwind() {
    check_all(&[
        "return redis.call('ANY', 1.5, unpack(ARGV))",
        "return {redis.pcall('FAIL'), redis.pcall({}), pcall(redis.call, 'FAIL')}",
        "redis.setresp(3) return {redis.status_reply('A'), redis.error_reply('b'), {map = {a = 1}}}",
    ]);
}

#[test]
#[ignore = "slow"]
fn the_corpus_survives() {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/conformance/scripts/corpus"
    );
    let mut replies = 0;
    for file in std::fs::read_dir(folder).unwrap() {
        let corpus = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for line in corpus.lines() {
            if !line.is_empty() && !line.starts_with("-- ") {
                replies += usize::from(fail_each_allocation(&line.replace("\\N", "\n")).is_ok());
            }
        }
    }
    assert!(replies > 100, "{replies}");
}

/// A statement on the table `t` and the string `s`. `A` and `B` stand for numbers.
fn statement() -> impl Strategy<Value = String> {
    let forms = vec![
        "for i = A, B do t[i] = i end",
        "for i = B, A, -1 do t[i] = true end",
        "for i = A, B do t[i] = nil end",
        "for i = A, B, 16 do t['k' .. i] = {i} end",
        "for k in pairs(t) do if type(k) == 'string' then t[k] = nil end end",
        "t[A.5], t[-B] = s, s",
        "table.insert(t, A, s) table.remove(t, B)",
        "t = {s, unpack(t, A, B)}",
        "t.f = (function(...) local all = {...} return function() return all, s end end)(unpack(t, 1, A))",
        "s = (s .. A):rep(B):sub(1, 2000)",
        "s = s:gsub('(.)(.)', '%2%-%1', A)",
        "s = select(2, pcall(cjson.encode, {t[A], t[B], s}))",
        "t.m = cmsgpack.unpack(cmsgpack.pack({s, {A}, k = B}))",
        "t.u = {struct.unpack('sb', struct.pack('sb', s, A))}",
        "t.r = redis.pcall('any', s)",
        "s = select(2, xpcall(function() return t[A] .. {} end, function(m) return m .. B end))",
    ];
    (prop::sample::select(forms), 1..70_u8, 1..140_u8).prop_map(|(form, a, b)| {
        form.replace('A', &a.to_string())
            .replace('B', &b.to_string())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    #[ignore = "slow"]
    fn random_scripts_survive(statements in vec(statement(), 1..10)) {
        let text = format!("local t, s = {{}}, 'x' {} return {{s, #t}}", statements.join(" "));
        prop_assert!(fail_each_allocation(&text).is_ok());
    }
}
