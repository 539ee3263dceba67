//! Chooses one form of a syntax such as `key [NX|XX] score member [score member ...]`.

use crate::dice::Dice;

/// Its words, with the names of arguments left as they are.
pub fn expand(syntax: &'static str, dice: &mut Dice) -> Vec<&'static str> {
    let mut words = Vec::new();
    for part in split(syntax, ' ') {
        let Some(optional) = part.strip_prefix('[').and_then(|it| it.strip_suffix(']')) else {
            words.push(dice.pick(&split(part, '|')));
            continue;
        };
        let (optional, most) = optional
            .strip_suffix(" ...")
            .map_or((optional, 1), |it| (it, 2));
        let choices = split(optional, '|');
        for _ in 0..dice.pick(&[0, 0, 0, 1, most]) {
            let choice = dice.pick(&choices);
            words.extend(expand(choice, dice));
            // They share the argument of the last choice.
            words.extend(["EX", "PX", "EXAT"].contains(&choice).then_some("time"));
        }
    }
    words
}

/// Splits outside brackets.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut depth = 0;
    let is_separator = |it: char| {
        depth += i32::from(it == '[') - i32::from(it == ']');
        it == separator && depth == 0
    };
    text.split(is_separator).collect()
}
