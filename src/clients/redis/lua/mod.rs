//! An interpreter for the subset of Lua that single-key scripts need.
//!
//! | file | |
//! |---|---|
//! | [`lexer`] | text to tokens |
//! | [`parser`] | tokens to a [`Script`] |
//! | [`run`] | runs it |
//!
//! The subset has numbers, strings, flat lists, variables, functions, conditionals, and loops over
//! lists and ranges. Other syntax is rejected before the script runs. Limits on nesting and work
//! make every script terminate. The caller supplies the implementation of `redis.call`.

mod lexer;
mod parser;
mod run;

pub use parser::Script;
pub use run::{Run, Value};

use super::reply::Error;

/// The error for a script that is unsupported or fails.
#[cold]
fn unserved(why: impl std::fmt::Display) -> Error {
    Error::new(format!("cannot run script: {why}"))
}

/// The error for a word or a symbol outside the subset.
fn unsupported(text: &[u8]) -> Error {
    unserved(format!("'{}' is not supported", text.escape_ascii()))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Parses a script for a server that lacks LPUSH.
    fn parse(text: &str) -> Result<Script, Error> {
        Script::parse(text.as_bytes(), &|command| match command {
            b"LPUSH" => Err(Error::syntax()),
            _ => Ok(()),
        })
    }

    /// Runs a script with a `redis.call` that echoes its arguments.
    fn run(text: &str, arguments: &[&str]) -> Result<String, Error> {
        let script = parse(text)?;
        let texts =
            |texts: &[&str]| Value::list(texts.iter().map(|text| Value::text(text.as_bytes())));
        let mut call = |arguments: &[std::rc::Rc<[u8]>]| {
            let arguments: Vec<_> = arguments
                .iter()
                .map(|text| String::from_utf8_lossy(text))
                .collect();
            Ok(Value::text(arguments.join(" ").as_bytes()))
        };
        let mut run = Run::new(&mut call);
        run.define("KEYS", texts(&["k"]));
        run.define("ARGV", texts(arguments));
        run.script(&script).map(|value| format!("{value:?}"))
    }

    fn returns(text: &str, expected: &str) {
        assert_eq!(run(text, &["7", "b"]).as_deref(), Ok(expected), "{text}");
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
            ("return {1, 'a', nil}", "[1, \"a\", nil]"),
            ("return tonumber(' 12 ') + tonumber('0.5')", "12.5"),
            ("return tonumber('x')", "nil"),
            (&format!("return tonumber('{}')", "0".repeat(65)), "nil"),
            ("return tostring(3) .. tostring(nil)", "\"3nil\""),
            ("return tostring({1, 2})", "\"table\""),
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
    fn what_is_not_served_is_refused_before_it_begins() {
        for text in [
            "while true do end",
            "return redis.call('LPUSH', KEYS[1], 1)",
            "return cjson.encode({})",
            "return {a = 1}",
            "return 'a",
            "return (1",
            "if true then return 1",
            "return 1 return 2",
            "a(1)",
            "return 1 ? 2",
            &"(".repeat(1000),
            &format!("return 1{}", "+1".repeat(1000)),
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_script_fails_rather_than_return_something_else_than_lua_would() {
        for text in [
            "local a = {} local b = a table.insert(b, 1) return #a",
            "return tonumber('10', 16)",
        ] {
            assert!(run(text, &[]).is_err(), "{text}");
        }
    }

    /// Nested scopes that declare, shadow and use the same few names.
    fn scopes() -> impl Strategy<Value = String> {
        let statement =
            "local [ab] = \\{\\}|[ab] = [ab]|[fg]\\([ab]\\)|table\\.insert\\([ab], 1\\)";
        let opening = "local function [fg]\\([ab]?\\)|for a = 1, 2 do|if b then";
        let nested = statement.prop_recursive(2, 20, 2, move |inner| {
            (opening, vec(inner, 0..3))
                .prop_map(|(opening, body)| format!("{opening} {} end", body.join(" ")))
        });
        vec(nested, 0..12).prop_map(|statements| statements.join(" "))
    }

    proptest! {
        #[test]
        fn no_nesting_of_scopes_panics(body in scopes()) {
            let names = "local a, b = {}, {} local function g() end local function f() g() end";
            let text = format!("{names} {body} f() g()");
            prop_assert!(parse(&text).is_ok());
            let _ = run(&text, &[]);
        }
    }

    #[test]
    fn every_script_ends() {
        for text in [
            "for i = 1, 1000000000 do end",
            "local s = 'x' for i = 1, 100 do s = s .. s end return s",
            "local function f() return f() end return f()",
            "local l = {} for i = 1, 100000 do table.insert(l, 'x') end",
            "local l = {} for i = 1, 100 do l = {l} end",
            &format!("local a{} = 1", ", a".repeat(200)),
            "x = 1",
            "return 1 + {}",
            "return {} < 1",
            "return redis.call(nil)",
        ] {
            assert!(run(text, &[]).is_err(), "{text}");
        }
    }
}
