//! Draws a profile as an SVG without scripts. The usual crate, inferno, has a license that deny.toml keeps out of the node.

use super::Profile;
use crate::hash::splitmix64;

const WIDTH: f64 = 1600.0;
const ROW_HEIGHT: usize = 17;
const LETTER_WIDTH: f64 = 6.7;
/// Narrower frames are left out, which bounds the size of the picture.
const FRAME_WIDTH_MIN: f64 = 1.0;
/// A frame with room for fewer letters gets no label.
const LETTERS_MIN: usize = 3;

type Stack<'a> = (&'a Vec<u32>, &'a u64);

struct Picture<'a> {
    names: &'a [String],
    samples: u64,
    rows: usize,
    frames: String,
}

impl Picture<'_> {
    /// Draws the frames from `depth` on, of sorted stacks that agree before it.
    fn draw(&mut self, stacks: &[Stack<'_>], depth: usize, mut left: f64) {
        for same in stacks.chunk_by(|one, other| one.0.get(depth) == other.0.get(depth)) {
            let share = same.iter().map(|it| it.1).sum::<u64>() as f64 / self.samples as f64;
            if let Some(&name) = same[0].0.get(depth)
                && share * WIDTH >= FRAME_WIDTH_MIN
            {
                self.draw_frame(name, depth + 2, left, share);
                self.draw(same, depth + 1, left);
            }
            left += share * WIDTH;
        }
    }

    fn draw_frame(&mut self, name: u32, row: usize, left: f64, share: f64) {
        let hue = splitmix64(name.into()) % 50;
        let name = &self.names[name as usize];
        let width = share * WIDTH;
        let label = label(name, ((width - 6.0) / LETTER_WIDTH) as usize);
        self.rows = self.rows.max(row + 1);
        self.frames += &format!(
            r#"<g transform="translate({left:.1} {})"><title>{} ({:.1} %)</title><rect width="{width:.1}" height="{ROW_HEIGHT}" fill="hsl({hue},85%,70%)" stroke="white"/><text x="3" y="12">{}</text></g>"#,
            row * ROW_HEIGHT,
            escaped(name),
            100.0 * share,
            escaped(&label),
        );
    }
}

/// What fits of a name into so many letters. The modules go first, because most frames share them. A type is only
/// shortened, because `poll` or `read` alone says nothing.
fn label(name: &str, letters: usize) -> String {
    let len = |text: &str| text.chars().count();
    let cut =
        |text: &str, letters: usize| String::from_iter(text.chars().take(letters - 1).chain(['…']));
    let path = plain_path(name);
    let owner = path.iter().rev().nth(1).filter(|it| is_type(it));
    let needed = path.len().saturating_sub(1 + usize::from(owner.is_some()));
    let mut tails = (0..=needed).map(|first| path[first..].join("::"));
    if let Some(whole) = tails.find(|it| len(it) <= letters) {
        return whole;
    }
    let function = path.last().map_or("", String::as_str);
    match (owner, letters.saturating_sub(len(function) + 2)) {
        (Some(owner), left @ LETTERS_MIN..) => format!("{}::{function}", cut(owner, left)),
        _ if letters < LETTERS_MIN => String::new(),
        _ => cut(&path[needed..].join("::"), letters),
    }
}

fn is_type(part: &str) -> bool {
    part.starts_with(char::is_uppercase)
}

/// The parts of a path, without closures and parameters. `<a::Type<T> as Trait>::f` becomes `a`, `Type` and `f`.
fn plain_path(name: &str) -> Vec<String> {
    let (mut plain, name) = (String::new(), name.replace("->", ""));
    // How many of the brackets at the beginning, which hold the type, are still open; and how many others.
    let mut around_type = name.len() - name.trim_start_matches('<').len();
    let (mut depth, mut is_trait) = (0_usize, false);
    for (at, letter) in name.char_indices().skip(around_type) {
        match letter {
            '<' => depth += 1,
            '>' if depth > 0 => depth -= 1,
            '>' if around_type > 0 => (around_type, is_trait) = (around_type - 1, false),
            _ if depth > 0 || is_trait => {}
            ' ' if around_type > 0 && name[at..].starts_with(" as ") => is_trait = true,
            _ => plain.push(letter),
        }
    }
    let prefixes = ["&", "mut ", "dyn "];
    let plain = (prefixes.iter()).fold(&*plain, |rest, it| rest.trim_start_matches(it));
    let parts = plain.split("::");
    let named = parts.filter(|part| !part.is_empty() && !part.starts_with('{'));
    named.map(str::to_owned).collect()
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

impl Profile {
    /// Callers are above the functions that they call.
    pub fn to_svg(&self, node: &str) -> String {
        let mut picture = Picture {
            names: &self.names,
            samples: self.stacks.values().sum(),
            rows: 2,
            frames: String::new(),
        };
        picture.draw(&Vec::from_iter(&self.stacks), 0, 0.0);
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {}" font-family="monospace" font-size="11"><rect width="100%" height="100%" fill="white"/><text x="3" y="20" font-size="15">CPU of {}: {} samples in {} s</text>{}</svg>"#,
            picture.rows * ROW_HEIGHT,
            escaped(node),
            picture.samples,
            self.duration.as_secs(),
            picture.frames,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_the_type_and_the_function_without_parameters() {
        let closure = "server::Connection<S>::respond::{{closure}}";
        let method = "<core::Box<dyn Fn() -> u8> as core::Future>::poll";
        let nested = "<<io::Tcp<a::B>>::read::{closure#0} as core::FnOnce<()>>::call";
        for (name, letters, expected) in [
            (closure, 50, "server::Connection::respond"),
            (closure, 20, "Connection::respond"),
            (closure, 14, "Conn…::respond"),
            (closure, 7, "Connec…"),
            (closure, 2, ""),
            (method, 90, "core::Box::poll"),
            (method, 10, "Box::poll"),
            (
                "<&mut io::Cursor<&u8> as io::Read>::read",
                12,
                "Cursor::read",
            ),
            (nested, 90, "io::Tcp::read::call"),
            ("runtime::spawn::<<a::Core>::poll::{closure#0}>", 9, "spawn"),
            ("thread core-0", 8, "thread …"),
        ] {
            assert_eq!(label(name, letters), expected);
        }
    }
}
