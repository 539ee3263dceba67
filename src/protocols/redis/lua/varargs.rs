//! Declares `arg`, which Lua 5.1 gives to every function with the parameter `...` and Luau does not.
//! It holds the arguments and their number `n`, or nil if the function uses `...` itself.

use memchr::memmem;

use super::tokens;

const AS_LIST: &[u8] = b" local arg = {n = _G.select('#', ...), ...};";
const AS_NIL: &[u8] = b" local arg;";

/// A function whose `end` is yet to come.
#[derive(Default)]
struct Open {
    /// The blocks inside it that have not ended.
    blocks: usize,
    /// Where its parameters end, and whether the last is `...`.
    parameters: Option<(usize, bool)>,
    uses_dots: bool,
    uses_arg: bool,
}

/// The source with the declarations, on the same lines. `None` if it needs none.
pub fn declare_arg(source: &[u8]) -> Option<Vec<u8>> {
    memmem::find(source, b"arg")?;
    let mut declarations = declarations(source);
    declarations.sort_unstable();
    let (mut out, mut copied) = (Vec::new(), 0);
    for (at, declaration) in declarations {
        out.extend_from_slice(&source[copied..at]);
        out.extend_from_slice(declaration);
        copied = at;
    }
    (copied > 0).then(|| [&out, &source[copied..]].concat())
}

/// Each with its place in the source.
fn declarations(source: &[u8]) -> Vec<(usize, &'static [u8])> {
    let (mut found, mut open) = (Vec::new(), Vec::<Open>::new());
    let (mut at, mut previous) = (0, &b""[..]);
    for token in tokens::of(source) {
        at += token.len();
        if tokens::is_blank(token) {
            continue;
        }
        match (token, open.last_mut()) {
            (b"function", _) => open.push(Open::default()),
            (_, None) => {}
            (b")", Some(function)) if function.parameters.is_none() => {
                function.parameters = Some((at, previous == b"..."));
            }
            (_, Some(function)) if function.parameters.is_none() => {}
            (b"...", Some(function)) => function.uses_dots = true,
            (b"arg", Some(function)) => function.uses_arg |= !matches!(previous, b"." | b":"),
            (b"if" | b"do", Some(function)) => function.blocks += 1,
            (b"end", Some(function)) if function.blocks > 0 => function.blocks -= 1,
            (b"end", Some(_)) => found.extend(close(&mut open)),
            _ => {}
        }
        previous = token;
    }
    found
}

/// Ends the innermost function, and returns the declaration that it needs.
fn close(open: &mut Vec<Open>) -> Option<(usize, &'static [u8])> {
    let function = open.pop().filter(|function| function.uses_arg)?;
    if let Some((at, true)) = function.parameters {
        return Some((at, if function.uses_dots { AS_NIL } else { AS_LIST }));
    }
    // It may mean the `arg` of a function around it.
    open.last_mut()?.uses_arg = true;
    None
}
