//! Tells from a script's text which keys it can use, before it has run.
//!
//! Later requests of its connection may start before it, unless they use one of its keys. So the answer
//! errs towards more keys. A key counts as declared only where a command gets `KEYS[…]`, or a variable that
//! is never anything else.

use std::collections::HashMap;

use crate::redis::execution::command::{Command, InScripts, Table};
use crate::redis::execution::order;
use crate::redis::lua::{NamedKeys, Script, tokens};

/// A longer script is not examined.
const TEXT_BYTES_MAX: usize = 32 << 10;

/// A longer list of expressions is taken for the left side of an assignment.
const LIST_TOKENS_MAX: usize = 256;

/// With these a script can reach `redis.call` under another name, or hide it from [`tokens`].
const OPAQUE: [&[u8]; 5] = [b"_G", b"getfenv", b"setfenv", b"loadstring", b"`"];

type Tokens<'t> = [&'t [u8]];

/// The keys that a script's commands can name. It is examined once on each core.
pub fn of(script: &Script, table: &Table) -> NamedKeys {
    *script
        .named_keys
        .get_or_init(|| examine(&script.text, table))
}

/// Whether a script's text calls no command that stores something. It may still compute the name of one.
pub fn only_cleans_up(script: &Script, table: &Table) -> bool {
    !calls_any(script, table, Command::stores)
}

/// Whether it calls a command that deletes.
pub fn may_delete(script: &Script, table: &Table) -> bool {
    *(script.may_delete).get_or_init(|| calls_any(script, table, order::always_deletes))
}

fn calls_any(script: &Script, table: &Table, is_meant: fn(&Command) -> bool) -> bool {
    let tokens = Vec::from_iter(tokens::of(&script.text).filter(|it| !tokens::is_blank(it)));
    tokens.windows(3).any(|call| match call {
        [b"call" | b"pcall", b"(", [b'"' | b'\'', name @ .., _]] => {
            (table.find)(name).is_ok_and(is_meant)
        }
        _ => false,
    })
}

fn examine(text: &[u8], table: &Table) -> NamedKeys {
    if text.len() > TEXT_BYTES_MAX {
        return NamedKeys::Any;
    }
    let tokens = Vec::from_iter(tokens::of(text).filter(|it| !tokens::is_blank(it)));
    if tokens.iter().any(|token| OPAQUE.contains(token)) {
        return NamedKeys::Any;
    }
    let declared = Declared::of(&tokens);
    let uses = (0..tokens.len()).filter(|&at| matches!(tokens[at], b"redis" | b"server"));
    let calls = uses.filter_map(|at| of_call(&tokens[at + 1..], &declared, table));
    calls.max().unwrap_or(NamedKeys::Declared)
}

/// The keys of what follows the word `redis`, if it has any.
fn of_call(tokens: &Tokens<'_>, declared: &Declared<'_>, table: &Table) -> Option<NamedKeys> {
    let call = match tokens {
        [b".", b"call" | b"pcall", call @ ..] => call,
        [b".", ..] => return None,
        _ => return Some(NamedKeys::Any),
    };
    let [b"(", [b'"' | b'\'', name @ .., _], rest @ ..] = call else {
        return Some(NamedKeys::Any);
    };
    let (Ok(command), [b"," | b")", ..]) = ((table.find)(name), rest) else {
        return Some(NamedKeys::Any);
    };
    // Of other commands, every argument is taken for a key.
    let mut rest = rest;
    let is_declared = loop {
        let [b",", argument @ ..] = rest else {
            break matches!(rest, [b")", ..]);
        };
        match declared.skip_key(argument) {
            Some([b",", ..]) if command.takes_one_key() => break true,
            Some(after) => rest = after,
            None => break false,
        }
    };
    Some(match command.in_scripts {
        InScripts::Keyless => return None,
        InScripts::Lists | InScripts::Selects => NamedKeys::Any,
        _ if is_declared => NamedKeys::Declared,
        _ => NamedKeys::Computed,
    })
}

/// What stands for a declared key in one script.
struct Declared<'t> {
    /// Whether `KEYS` always has the declared keys.
    is_intact: bool,
    /// For each variable that is given a value: whether that is always an element of `KEYS`.
    variables: HashMap<&'t [u8], bool>,
}

impl<'t> Declared<'t> {
    fn of(tokens: &Tokens<'t>) -> Self {
        let (mut is_intact, mut variables) = (true, HashMap::new());
        let mut is_parameter = false;
        for (at, &token) in tokens.iter().enumerate() {
            let (before, after) = (&tokens[..at], &tokens[at + 1..]);
            is_parameter = token == b"function" || is_parameter && token != b")";
            if token == b"KEYS" {
                is_intact &= match (before, after) {
                    (_, [b"[", ..]) => !is_assigned(skip_suffixes(after)),
                    ([.., b"#"], _) => true,
                    ([.., b"ipairs" | b"pairs" | b"unpack", b"("], [b")" | b",", ..]) => true,
                    _ => false,
                };
            } else if is_word(token) && (is_parameter || is_assigned(after)) {
                let is_key = !is_parameter && gets_key(before, after);
                *variables.entry(token).or_insert(true) &= is_key;
            }
        }
        Self {
            is_intact,
            variables,
        }
    }

    /// What follows the declared keys that `tokens` begin with.
    fn skip_key<'a>(&self, tokens: &'a Tokens<'t>) -> Option<&'a Tokens<'t>> {
        match tokens {
            _ if !self.is_intact => None,
            [b"KEYS", b"[", ..] => Some(skip_brackets(&tokens[1..])),
            [b"unpack", b"(", b"KEYS", b")", rest @ ..] => Some(rest),
            [name, rest @ ..] => (self.variables.get(name) == Some(&true)).then_some(rest),
            [] => None,
        }
    }
}

/// Whether the variable between `before` and `after` is given an element of `KEYS`.
fn gets_key(mut before: &Tokens<'_>, mut after: &Tokens<'_>) -> bool {
    if let ([.., b"for", _, b","], [b"in", b"ipairs" | b"pairs", b"(", b"KEYS", b")", b"do", ..]) =
        (before, after)
    {
        return true;
    }
    let mut position = 0;
    while let [earlier @ .., _, b","] = before {
        (before, position) = (earlier, position + 1);
    }
    while let [b",", _, rest @ ..] = after {
        after = rest;
    }
    let ([.., b"local"], [b"=", values @ ..]) = (before, after) else {
        return false;
    };
    let mut value = values;
    for _ in 0..position {
        match skip_suffixes(value.get(1..).unwrap_or_default()) {
            [b",", rest @ ..] if is_word(value[0]) => value = rest,
            _ => return false,
        }
    }
    let ends = |next: &&[u8]| match *next {
        b"and" | b"or" => false,
        next => matches!(next, b"," | b";") || is_word(next),
    };
    matches!(value, [b"KEYS", b"[", ..]) && skip_brackets(&value[1..]).first().is_none_or(ends)
}

/// Whether the expression before `tokens` is given a value, alone or in a list.
fn is_assigned(tokens: &Tokens<'_>) -> bool {
    let mut rest = tokens;
    while let [b",", _, after @ ..] = rest {
        rest = skip_suffixes(after);
        if tokens.len() - rest.len() > LIST_TOKENS_MAX {
            return true;
        }
    }
    match rest {
        [b"=", b"=", ..] => false,
        [b"=" | b"in", ..] | [b".." | b"+" | b"-" | b"*" | b"/" | b"%" | b"^", b"=", ..] => true,
        // A type, which Luau allows there.
        [b":", _, b"=", ..] => true,
        _ => false,
    }
}

/// Skips fields, indexes and calls.
fn skip_suffixes<'a, 't>(mut tokens: &'a Tokens<'t>) -> &'a Tokens<'t> {
    loop {
        tokens = match tokens {
            [b".", _, rest @ ..] => rest,
            [b"[" | b"(", ..] => skip_brackets(tokens),
            _ => return tokens,
        };
    }
}

/// Skips from an opening bracket past its closing one.
fn skip_brackets<'a, 't>(tokens: &'a Tokens<'t>) -> &'a Tokens<'t> {
    let mut depth = 0;
    let closes = |token: &&[u8]| {
        depth +=
            i32::from(matches!(*token, b"[" | b"(")) - i32::from(matches!(*token, b"]" | b")"));
        depth == 0
    };
    let end = tokens.iter().position(closes);
    end.map_or(&[], |end| &tokens[end + 1..])
}

fn is_word(token: &[u8]) -> bool {
    matches!(token, [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::table::TABLE;

    fn assert_all(expected: NamedKeys, texts: &[&str]) {
        for text in texts {
            assert_eq!(examine(text.as_bytes(), &TABLE), expected, "{text}");
        }
    }

    #[test]
    fn elements_of_keys_are_declared() {
        assert_all(
            NamedKeys::Declared,
            &[
                "return redis.error_reply('redis.call(\"del\", x)') -- redis.call('keys')",
                "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
                "local key = KEYS[1] redis.call('ZADD', key, ARGV[1], 'a') return key == 'x'",
                "local ttl, key = tonumber(ARGV[1]), KEYS[1]; redis.pcall(\"srem\", key, ttl)",
                "for i = 1, #KEYS do redis.call('del', KEYS[i], KEYS[i + 1]) end",
                "for _, key in ipairs(KEYS) do redis.call('unlink', key) end",
                "redis.call('del', unpack(KEYS)) redis.call('publish', ARGV[1], redis.call('time')[1])",
            ],
        );
    }

    #[test]
    fn derived_keys_are_computed() {
        assert_all(
            NamedKeys::Computed,
            &[
                "redis.call('get', KEYS[1]) redis.call('incr', KEYS[1] .. ARGV[1])",
                "redis.call('time') redis.call('get', KEYS[1]:match('%w+$')) redis.log(1, 'a')",
                "redis.call('incr', KEYS[1] .. ARGV[1])",
                "local function count(key) redis.call('incr', key) end count(KEYS[1])",
                "redis.call('mget', KEYS[1], 'other')",
            ],
        );
    }

    #[test]
    fn what_may_delete_other_keys_computes_them() {
        assert_all(
            NamedKeys::Computed,
            &[
                "redis.call('del', KEYS[1], ARGV[1])",
                "redis.call('del', KEYS[1] .. 'x')",
                "redis.call('sadd', 'index', KEYS[1])",
                "KEYS[1] = 'other' redis.call('del', KEYS[1])",
                "KEYS[1], KEYS[2] = 'a', 'b' redis.call('del', KEYS[1])",
                "table.insert(KEYS, 'other') redis.call('del', unpack(KEYS))",
                "local key = KEYS[1] .. 'x' redis.call('del', key)",
                "local key = KEYS[1] and 'x' redis.call('del', key)",
                "local key = KEYS[1] key = 'x' redis.call('del', key)",
                "local key = KEYS[1] key ..= 'x' redis.call('del', key)",
                "local key = KEYS[1] key, n = 'x', 1 redis.call('del', key)",
                "local other, key = KEYS[1], ARGV[1] redis.call('del', key)",
                "local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('del', key) end",
                "local key = KEYS[1] local function drop(key) redis.call('del', key) end",
            ],
        );
    }

    #[test]
    fn what_may_list_select_or_hide_its_commands_names_any() {
        assert_all(
            NamedKeys::Any,
            &[
                "redis.call('scan', 0)",
                "redis.call('select', KEYS[2]) redis.call('del', KEYS[1])",
                "redis.call(ARGV[1], KEYS[1])",
                "redis.call('get' .. 'del', KEYS[1])",
                "local call = redis.call call('get', KEYS[1])",
                "local r = redis r.call('get', KEYS[1])",
                "_G['redis'].call('get', KEYS[1])",
                "redis.call('del', ARGV[1]) redis.call('keys', '*')",
            ],
        );
    }
}
