//! tests/conformance/scripts compares many more scripts with a real server.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::redis::parser::ArgsBuffer;
use crate::redis::reply::push_bulk;
use crate::runtime::thread_cpu;

const LIMIT: Duration = Duration::from_millis(5);

/// Replies to a command with its words. `SLEEP` first leaves the CPU for twice the limit.
struct Echo;

impl Host for Echo {
    fn call(&mut self, request: Args<'_>, _: Resp, reply: &mut Vec<u8>) -> Result<(), Error> {
        match request.get(0) {
            b"FATAL" => return Err(Error::new("fatal")),
            b"SLEEP" => std::thread::sleep(2 * LIMIT),
            _ => {}
        }
        push_bulk(reply, &request.from(0).collect::<Vec<_>>().join(&b' '));
        Ok(())
    }

    fn charge(&mut self, _: usize) -> Result<(), Error> {
        Ok(())
    }
}

fn run_within(cpu_limit: Duration, text: &str, arguments: &[&[u8]]) -> Result<Vec<u8>, String> {
    let mut args = ArgsBuffer::default();
    for argument in [&b"k"[..]].iter().chain(arguments) {
        args.push(argument);
    }
    let input = Input {
        keys: args.get().first(1),
        arguments: args.get().without(1),
        resp: Resp::V2,
        seed: 1,
        cpu_limit: ScriptCpuLimit::Given(cpu_limit),
        value_bytes_max: 0,
        may_be_put_off: false,
    };
    let mut reply = Vec::new();
    let script = compile(hash_of(text.as_bytes()), text.as_bytes());
    match script.and_then(|script| run(&script, input, &mut Echo, &mut reply)) {
        Ok(()) => Ok(reply),
        Err(error) => Err(format!("{error:?}")),
    }
}

/// The reply, with spaces for line ends.
fn reply_to(text: &str, arguments: &[&[u8]]) -> Result<String, String> {
    let reply = run_within(LIMIT, text, arguments)?;
    Ok(String::from_utf8_lossy(reply.trim_ascii_end()).replace("\r\n", " "))
}

/// Checks the value that a script returns inside Lua, where `true` and 1 still differ.
fn returns(text: &str, expected: &str) {
    let shown = format!(
        r#"local function show(value)
            if type(value) == 'string' then return '"' .. value:gsub('\n', '\\n') .. '"' end
            if type(value) ~= 'table' then return tostring(value) end
            local items = {{}}
            for index, item in ipairs(value) do items[index] = show(item) end
            return value.ok or '[' .. table.concat(items, ', ') .. ']'
        end
        return show((function() {text}
        end)())"#
    );
    let expected = format!("${} {expected}", expected.len());
    assert_eq!(reply_to(&shown, &[b"7", b"b"]), Ok(expected), "{text}");
}

#[test]
fn expressions_are_those_of_lua() {
    for (text, expected) in [
        ("return 1 + 2 * 3 - 4 / 2", "5"),
        ("return (1 + 2) * -3", "-9"),
        ("return -7 % 3", "2"),
        ("return '1' + 1", "2"),
        ("return 1 .. 'a' .. 1.5", "\"1a1.5\""),
        ("return 1 == '1'", "false"),
        ("return 'a' < 'b' and 2 >= 2 and 1 ~= 2", "true"),
        ("return not nil == true", "true"),
        ("return false or 'x' and 3", "3"),
        ("return nil and redis.call('get', nil)", "nil"),
        ("return #ARGV + #'abc'", "5"),
        ("return ARGV[2] .. ARGV[1]", "\"b7\""),
        ("return ARGV[3]", "nil"),
        ("return ARGV[1.5]", "nil"),
        ("return {unpack({1, 2}), unpack({3, 4})}", "[1, 3, 4]"),
        ("return {1, 'a', nil}", "[1, \"a\"]"),
        ("return tonumber(' 12 ') + tonumber('0.5')", "12.5"),
        ("return tonumber('x')", "nil"),
        ("return tostring(3) .. tostring(nil)", "\"3nil\""),
        ("return tostring({1, 2}):sub(1, 5)", "\"table\""),
        ("return {} == {}", "false"),
        ("local l = {} return l == l", "true"),
        ("return string.sub('abcdef', 2, -2)", "\"bcde\""),
        ("return math.max(1, 3) + math.floor(2.7)", "5"),
        ("return 'a\\n\\065' .. \"'\"", "\"a\\nA'\""),
        ("-- nothing\nreturn --[[ but\nthis ]] 1;", "1"),
        ("", "nil"),
    ] {
        returns(text, expected);
    }
}

#[test]
fn statements_are_those_of_lua() {
    for (text, expected) in [
        ("local a, b = 1, 2 a = a + b return a", "3"),
        ("local a = 1 if true then local a = 2 end return a", "1"),
        (
            "if ARGV[1] == '8' then return 1 elseif ARGV[1] == '7' then return 2 else return 3 end",
            "2",
        ),
        (
            "local n = 0 for i, text in ipairs(ARGV) do n = n + i + #text end return n",
            "5",
        ),
        ("local n = 0 for i = 1, 4 do n = n + i end return n", "10"),
        (
            "for i, key in ipairs(KEYS) do if key == 'k' then return i end end return 0",
            "1",
        ),
        (
            "local function twice(x) return 2 * x end return twice(twice(3))",
            "12",
        ),
        (
            "local a = 1 local function get() return a end local a = 2 return get()",
            "1",
        ),
        (
            "local l = {} table.insert(l, 'a') table.insert(l, 2) return redis.call('GET', unpack(l))",
            "\"GET a 2\"",
        ),
        ("return redis.status_reply('OK')", "OK"),
        (
            "local function g() return 1 end local function f() return g() end \
             local a = 2 local function g() return a end return {f(), g()}",
            "[1, 2]",
        ),
        (
            "local n = 0 for i in ipairs({1, nil, 3}) do n = i end return n",
            "1",
        ),
    ] {
        returns(text, expected);
    }
}

#[test]
fn a_script_sees_what_a_metamethod_has_written() {
    for (name, operation) in [
        ("index", "queue[job]"),
        ("add", "queue + job"),
        ("concat", "queue .. job"),
    ] {
        let queue = format!("setmetatable({{}}, {{__{name} = function(_, it) it.tries = 2 end}})");
        returns(
            &format!(
                "local job = {{tries = 1}} local queue = {queue} local _ = {operation} return job.tries"
            ),
            "2",
        );
    }
}

#[test]
fn what_only_our_own_parser_accepted_still_runs() {
    for (text, expected) in [
        (";local a = 1;; if a then; return ';' end", "\";\""),
        ("if 1 < 2then return 3end", "3"),
        ("local a1then = 'a\nb' -- it's\nreturn a1then", "\"a\\nb\""),
        ("return #'\0' + #[[;']];;", "3"),
    ] {
        returns(text, expected);
    }
}

#[test]
fn numbers_become_strings_with_14_digits_and_arguments_with_all() {
    let third = "\"0.33333333333333\"";
    returns("return '' .. 1 / 3", third);
    returns("return tostring(1 / 3)", third);
    returns("return table.concat({1 / 3})", third);
    returns("return string.format('%s', 1 / 3)", third);
    returns(
        "return redis.call(1 / 3, 1e15, 1e21)",
        "\"0.3333333333333333 1000000000000000 1e+21\"",
    );
}

#[test]
fn nothing_that_a_script_sets_survives_its_run() {
    let probe = "local function has(t) return rawget(t, 'x') or false end
        return {has(_G), has(string), has(redis), has(cjson), has(KEYS), has(getmetatable('')),
            has(getmetatable(_G)), true, cjson.encode(1 / 3), math.random(1e9)}";
    let before = reply_to(probe, &[]).unwrap();
    for text in [
        "x = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "string.x = 1",
        "server.x = 1",
        "rawset(cjson, 'x', 1)",
        "getmetatable('').x = 1",
        "getmetatable(_G).x = 1",
        "getmetatable(cjson.null).x = 1",
        "setmetatable(_G, nil)",
        "table.insert(math, 1)",
    ] {
        let error = reply_to(text, &[]).unwrap_err();
        assert!(error.contains("readonly table"), "{text}: {error}");
    }
    let settings =
        "KEYS.x = 1 redis.setresp(3) math.randomseed(5) cjson.encode_number_precision(2)";
    reply_to(&format!("{settings} return false"), &[]).unwrap();
    assert_eq!(reply_to(probe, &[]).unwrap(), before);
    assert_eq!(reply_to("return false", &[]).unwrap(), "$-1");
}

#[test]
fn the_globals_reach_neither_files_nor_the_interpreter() {
    let names = "local names = {} for name in pairs(_G) do names[#names + 1] = name end
        table.sort(names) return table.concat(names, ' ')";
    returns(
        names,
        "\"_G _VERSION assert bit cjson cmsgpack error getmetatable ipairs math next pairs pcall rawequal \
         rawget rawset redis select server setmetatable string struct table tonumber tostring type unpack xpcall\"",
    );
}

#[test]
fn a_runaway_script_is_stopped_whatever_it_catches() {
    for text in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "pcall(function() while true do end end) return 1",
        "xpcall(error, function() while true do end end) return 1",
        "local function f() pcall(f) return f() end f()",
        "return string.find(('a'):rep(50), ('a?'):rep(50) .. ('a'):rep(50))",
        "local s = ('a'):rep(1e5) while true do s:upper() end",
        "local s, p = ('a'):rep(4e5), ('a'):rep(2e5) .. 'b' while true do s:find(p, 1, true) end",
        "local s, t = ('a'):rep(1e6), {} local u = {s .. 1, s .. 2} for i = 1, 5000 do t[i] = u[i % 2 + 1] end table.sort(t)",
        "local t = {} for i = 1, 60 do t = {t, t} end return t",
        "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 9 do t[i] = t end return cmsgpack.pack(t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2 ^ 40] = 1})",
        "while true do redis.call('x') end",
    ] {
        compile(hash_of(text.as_bytes()), text.as_bytes()).unwrap();
        let began = thread_cpu();
        let error = reply_to(text, &[]).unwrap_err();
        assert!(error.contains("5ms of CPU time"), "{text}: {error}");
        // Unstopped, each takes seconds at least. Commands have ten times the limit.
        let took = thread_cpu() - began;
        assert!(took < 50 * LIMIT, "{text}: {took:?}");
        assert_eq!(reply_to("return 1", &[]).unwrap(), ":1");
    }
}

#[test]
fn time_off_the_cpu_does_not_count() {
    // More than commands are allowed, if it were counted.
    let text = "for i = 1, 10 do redis.call('SLEEP') for j = 1, 20 do end end return 1";
    assert_eq!(reply_to(text, &[]).unwrap(), ":1");
}

#[test]
fn a_script_cannot_catch_a_lack_of_memory() {
    for text in [
        "return #('x'):rep(4e7)",
        "pcall(string.rep, 'x', 4e7) return 1",
        "xpcall(function() return ('x'):rep(4e7) end, tostring) return 1",
        "local s = ('x'):rep(2e7) pcall(cmsgpack.pack, s) return 1",
        "local s = ('x'):rep(1e7) redis.pcall(s, s, s, s) return 1",
    ] {
        let error = run_within(Duration::from_secs(60), text, &[]).unwrap_err();
        assert!(error.contains("32 MiB"), "{text}: {error}");
    }
}

#[test]
fn a_script_keeps_to_the_room_that_its_node_has_left() {
    super::set_room(12 << 20, 2);
    let run = |text: &str| run_within(Duration::from_secs(60), text, &[]);
    let many = "local s, t = ('x'):rep(1e6), {} for i = 1, 7 do t[i] = s end";
    for text in [
        "return #('x'):rep(7e6)".to_owned(),
        format!("{many} return #cjson.encode(t)"),
        format!("{many} redis.call(unpack(t))"),
        format!("{many} return t"),
    ] {
        let error = run(&text).unwrap_err();
        assert!(error.contains("more than 6 MiB"), "{text}: {error}");
    }
    let error = run(&format!("return #{{{}}}", "1,".repeat(50_000))).unwrap_err();
    assert!(error.contains("compiling the script needs"), "{error}");
    assert!(run("return #('x'):rep(5e6)").is_ok());
    assert!(run(&format!("return #'{}'", "1,".repeat(500_000))).is_ok());
}

#[test]
fn garbage_is_not_a_scripts_memory() {
    for text in [
        "local s = ('x'):rep(4e6) for i = 1, 20 do local t = s .. i end",
        "local s = ('x'):rep(8e6) for i = 1, 6 do s = s .. i end",
        "local s = ('x'):rep(4e6) local t = s .. 0 t = s .. 1 t = s .. 2 t = s .. 3 t = s .. 4 t = s .. 5 \
         t = s .. 6 t = s .. 7 t = s .. 8 t = s .. 9",
        "local live, s = ('x'):rep(25e6), ('y'):rep(1e4) for i = 1, 5000 do local t = s .. i end live:len()",
        "local s = ('x'):rep(2e6) for i = 1, 30 do cmsgpack.unpack(cmsgpack.pack(s, i)) redis.call(s, i) end",
    ] {
        let reply = run_within(Duration::from_secs(60), text, &[]);
        assert_eq!(reply, Ok(b"$-1\r\n".to_vec()), "{text}");
    }
}

#[test]
fn positions_and_counts_saturate() {
    for (text, expected) in [
        ("return ('hello'):sub(2, 9999999999)", "\"ello\""),
        ("return string.sub('hello', 2, math.huge)", "\"ello\""),
        ("return string.sub('hello', 2 ^ 32 + 1)", "\"\""),
        ("return {string.byte('ab', 1, 2 ^ 53)}", "[97, 98]"),
        ("return string.find('ab', 'b', 2 ^ 31)", "nil"),
        ("return (string.gsub('aa', 'a', 'b', 2 ^ 32))", "\"bb\""),
        ("return (pcall(string.rep, 'ab', 2 ^ 32))", "false"),
        ("return {select(2 ^ 32, 1)}", "[]"),
        ("return table.concat({1}, '', 2 ^ 32)", "\"\""),
        ("return math.ldexp(1, 2 ^ 32)", "inf"),
    ] {
        returns(text, expected);
    }
}

#[test]
fn unpack_takes_long_lists_in_a_run_with_inputs() {
    let text = "return #redis.call('SADD', unpack(ARGV))";
    let reply = run_within(Duration::from_secs(60), text, &[&b"m"[..]; 9000]);
    assert_eq!(reply, Ok(b":18004\r\n".to_vec()));
}

#[test]
fn a_script_cannot_catch_a_refusal() {
    for text in [
        "pcall(redis.call, 'FATAL') return 1",
        "redis.pcall('FATAL')",
    ] {
        assert!(reply_to(text, &[]).unwrap_err().contains("\"fatal\""));
    }
}

#[test]
fn deep_nesting_is_an_error_and_overflows_no_stack() {
    let nested = |open: &str, close: &str| open.repeat(20_000) + "1" + &close.repeat(20_000);
    for text in [
        format!("return {}", nested("(", ")")),
        format!("return {}", nested("{", "}")),
        format!("return {}", nested("1 + ", "")),
        format!("return {}", nested("'a' .. ", "")),
        format!("return KEYS{}", "[1]".repeat(20_000)),
        format!("return {}", nested("function() return ", " end")),
        format!("if a then {} end", "elseif a then ".repeat(20_000)),
        format!("return cjson.decode('{}')", nested("[", "]")),
        "return cmsgpack.unpack(('\\145'):rep(20000))".to_owned(),
        "local t = {} t[1] = t return t".to_owned(),
        "local function f() return f() + 1 end f()".to_owned(),
        "local function f() string.gsub('a', '.', f) end f()".to_owned(),
        "local function f() table.sort({1, 2}, f) end f()".to_owned(),
    ] {
        let result = run_within(Duration::from_secs(60), &text, &[]);
        assert!(result.is_err(), "{text:.40}");
    }
}

#[test]
fn a_script_still_runs_after_the_thread_has_dropped_it() {
    for number in (0..1100).chain(0..2) {
        let reply = reply_to(&format!("return {number}"), &[]);
        assert_eq!(reply, Ok(format!(":{number}")));
    }
}

/// JSON whose numbers have at most 14 digits, without empty arrays: Lua takes those for objects.
fn json() -> impl Strategy<Value = serde_json::Value> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(Into::into),
        (-99_999_999_999_999_i64..99_999_999_999_999).prop_map(Into::into),
        any::<i8>().prop_map(Into::into),
        any::<i16>().prop_map(|number| (f64::from(number) + 0.25).into()),
        "(?s).{0,40}".prop_map(Into::into),
    ];
    leaf.prop_recursive(3, 20, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 1..5).prop_map(Into::into),
            vec((".{0,4}", inner), 0..5).prop_map(serde_json::Value::from_iter),
        ]
    })
}

/// The string that a script returns.
fn text_from(text: &str, arguments: &[&[u8]]) -> Vec<u8> {
    let reply = run_within(Duration::from_secs(60), text, arguments).unwrap();
    let start = memchr::memchr(b'\n', &reply).unwrap() + 1;
    reply[start..reply.len() - 2].to_vec()
}

proptest! {
    #[test]
    fn json_survives_cjson_and_cmsgpack(value in json()) {
        let text = "return cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1]))))";
        let encoded = text_from(text, &[format!("{value:#}").as_bytes()]);
        prop_assert_eq!(serde_json::from_slice::<serde_json::Value>(&encoded).unwrap(), value);
    }

    #[test]
    fn struct_unpacks_what_it_packed(
        prefix in "[<>]?(![1248])?x?", bytes in 1..=6_u32, number: i64, real: i32, text in "[a-z]{0,9}",
    ) {
        let number = (number >> (64 - 8 * bytes)).to_string();
        let (format, real) = (format!("{prefix}i{bytes}dBc0s"), format!("{real}.5"));
        let script = "local packed = struct.pack(ARGV[1], ARGV[2], ARGV[3], #ARGV[4], ARGV[4], ARGV[4])
            local number, real, counted, ended, after = struct.unpack(ARGV[1], packed)
            return redis.call(number, real, counted, ended, after - #packed)";
        let unpacked = text_from(script, &[&format, &number, &real, &text].map(String::as_bytes));
        prop_assert_eq!(String::from_utf8(unpacked).unwrap(), format!("{number} {real} {text} {text} 1"));
    }

    #[test]
    fn decoders_give_a_value_or_a_message_for_any_input(
        bytes in vec(any::<u8>(), 0..40),
        like_json in r#"([\[\]{}:,"\\u0-9a-fx.+ -]|null|\\ud83d|inf){0,20}"#,
        format in "[<>! xbBhHlLTiIcsfd0-9]{0,10}",
        offset in prop_oneof![-2..45_i64, any::<i64>()],
    ) {
        let script = "local function try(...) local ok, why = pcall(...) assert(ok or type(why) == 'string') end
            try(cjson.decode, ARGV[1]) try(cjson.decode, ARGV[2])
            try(cmsgpack.unpack, ARGV[1]) try(cmsgpack.unpack_limit, ARGV[1], 2, ARGV[4])
            try(struct.unpack, ARGV[3], ARGV[1], ARGV[4]) try(struct.size, ARGV[3])
            try(struct.pack, ARGV[3], ARGV[4], ARGV[4], ARGV[1])
            return 'done'";
        let offset = offset.to_string();
        let arguments = [&bytes[..], like_json.as_bytes(), format.as_bytes(), offset.as_bytes()];
        prop_assert_eq!(text_from(script, &arguments), b"done");
    }

    #[test]
    fn short_decimals_are_rounded_as_c_does(
        mantissa in prop_oneof![-999..=999_i64, any::<i32>().prop_map(i64::from), -1_i64 << 53..1 << 53],
        power in -20..16_i32,
    ) {
        let number = format!("{mantissa}e{power}");
        for digits in 1..=17 {
            let format = format!("%.{digits}g");
            let expected = text_from("return ARGV[1]:format(ARGV[2])", &[format.as_bytes(), number.as_bytes()]);
            let rounded = numbers::rounded(number.parse().unwrap(), digits);
            prop_assert_eq!(rounded.bytes(), expected);
        }
    }

    #[test]
    fn numbers_are_rounded_as_c_does(mantissa: i64, power in -40..20_i32, bits: u64) {
        let script = "return string.format('%.14g', (struct.unpack('d', ARGV[1])))";
        for number in [mantissa as f64 * 10_f64.powi(power), f64::from_bits(bits)] {
            let (expected, rounded) = (text_from(script, &[&number.to_le_bytes()]), numbers::rounded(number, 14));
            prop_assert_eq!(rounded.bytes(), expected);
            let read: f64 = numbers::exact(number).as_str().parse().unwrap();
            prop_assert!(read == number || number.is_nan());
        }
    }
}
