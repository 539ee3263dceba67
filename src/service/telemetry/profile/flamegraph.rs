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

/// What fits of a name into so many letters. The modules go first, because most frames share them. Then the name of
/// the function is cut at its end.
fn label(name: &str, letters: usize) -> String {
    let fits = |text: &String| text.chars().count() <= letters;
    let path = plain_path(name);
    let tails = (0..path.len()).map(|first| path[first..].join("::"));
    let cut = || {
        let function = path.last().filter(|_| letters >= LETTERS_MIN)?;
        Some(String::from_iter(
            function.chars().take(letters - 1).chain(['…']),
        ))
    };
    let mut choices = [name.to_owned()].into_iter().chain(tails);
    choices.find(fits).or_else(cut).unwrap_or_default()
}

/// The parts of a path, without closures and without what stands in angle brackets.
fn plain_path(name: &str) -> Vec<String> {
    let (mut plain, mut depth) = (String::new(), 0_usize);
    for letter in name.replace("->", "").chars() {
        match letter {
            '<' => depth += 1,
            '>' => depth = depth.saturating_sub(1),
            _ => plain.extend((depth == 0).then_some(letter)),
        }
    }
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
    fn a_label_loses_its_modules_and_then_its_end() {
        let closure = "server::Connection<S>::respond::{{closure}}";
        let method = "<core::Box<dyn Fn() -> u8> as core::Future>::poll";
        for (name, letters, expected) in [
            (closure, 50, closure),
            (closure, 30, "server::Connection::respond"),
            (closure, 20, "Connection::respond"),
            (closure, 7, "respond"),
            (closure, 5, "resp…"),
            (closure, 2, ""),
            (method, 20, "poll"),
            ("thread core-0", 8, "thread …"),
        ] {
            assert_eq!(label(name, letters), expected);
        }
    }
}
