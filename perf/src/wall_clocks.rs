//! Wall clocks of real nodes, each of which can be set.

#![allow(clippy::new_without_default, reason = "`new` creates files")]

use std::process::Command;

use super::files::Folder;

/// The wall clocks of the nodes that have [`WallClocks::env`] in their environment. They are right
/// until they are set.
pub struct WallClocks {
    /// One file for each clock that was set.
    clocks: Folder,
    /// What nodes preload.
    library: String,
}

impl WallClocks {
    pub fn new() -> Self {
        let clocks = Folder::new();
        let source = clocks.file("wrong_clock.rs", include_str!("wrong_clock.rs"));
        let library = clocks.path("libwrong_clock.so");
        let compiled = Command::new("rustc")
            .args(["--edition=2024", "--crate-type=cdylib", "-o"])
            .args([&library, &source])
            .status();
        assert!(compiled.expect("there is a compiler").success());
        Self { clocks, library }
    }

    pub fn env(&self) -> [(&str, &str); 2] {
        let folder = self
            .library
            .rsplit_once('/')
            .map_or("", |(folder, _)| folder);
        [("LD_PRELOAD", &self.library), ("WRONG_CLOCKS", folder)]
    }

    /// Has the clock of the node with this id be so far ahead of the true time.
    pub fn set(&self, node: &str, ahead_s: i64) {
        self.clocks.file(node, &ahead_s.to_string());
    }
}
