//! The code of this process: its unwind tables and its symbols.

use std::fs::{self, File};
use std::io;
use std::ops::Range;

use framehop::{CacheNative, ExplicitModuleSectionInfo, Module, UnwindRegsNative, UnwinderNative};
use object::{Object, ObjectSection, ObjectSegment, ObjectSymbol, ReadCache, SymbolKind};

use crate::runtime::stack_samples::Registers;

const FRAMES_MAX: usize = 128;

#[derive(Default)]
pub struct Program {
    unwinder: UnwinderNative<Vec<u8>>,
    cache: CacheNative,
    /// Sorted.
    functions: Vec<(Range<u64>, Box<str>)>,
    files: Vec<(Range<u64>, String)>,
}

impl Program {
    /// # Errors
    ///
    /// If /proc cannot be read. A library that cannot be read only lacks its names.
    pub fn load() -> io::Result<Self> {
        let maps = fs::read_to_string("/proc/self/maps")?;
        let mappings = Vec::from_iter(maps.lines().filter_map(parse_mapping));
        let own_code = Self::load as *const () as u64;
        let mut program = Self::default();
        for (code, _, path) in mappings.iter().filter(|(_, is_code, _)| *is_code) {
            let base = mappings
                .iter()
                .find(|it| it.2 == *path)
                .map_or(0, |it| it.0.start);
            // An upgrade may have replaced the file.
            match code.contains(&own_code) {
                true => program.add("/proc/self/exe", base, code.clone())?,
                false => drop(program.add(path, base, code.clone())),
            }
            let name = path
                .rsplit('/')
                .next()
                .unwrap_or_default()
                .trim_matches(['[', ']']);
            program.files.push((code.clone(), format!("[{name}]")));
        }
        program
            .functions
            .sort_unstable_by_key(|(range, _)| range.start);
        Ok(program)
    }

    /// Adds an ELF file whose first byte is mapped at `base`.
    fn add(&mut self, path: &str, base: u64, code: Range<u64>) -> io::Result<()> {
        let reader = ReadCache::new(File::open(path)?);
        let file = object::File::parse(&reader).map_err(io::Error::other)?;
        let linked_at = file.segments().next().map_or(0, |it| it.address());
        let range = |name| {
            file.section_by_name(name)
                .map(|it| it.address()..it.address() + it.size())
        };
        let data = |name| Some(file.section_by_name(name)?.data().ok()?.to_vec());
        let sections = ExplicitModuleSectionInfo {
            base_svma: linked_at,
            text_svma: range(".text"),
            got_svma: range(".got"),
            eh_frame_svma: range(".eh_frame"),
            eh_frame: data(".eh_frame"),
            eh_frame_hdr_svma: range(".eh_frame_hdr"),
            eh_frame_hdr: data(".eh_frame_hdr"),
            ..ExplicitModuleSectionInfo::default()
        };
        self.unwinder
            .add_module(Module::new(path.to_owned(), code, base, sections));
        for symbol in file.symbols().chain(file.dynamic_symbols()) {
            if symbol.kind() == SymbolKind::Text
                && symbol.size() > 0
                && let Ok(name) = symbol.name()
            {
                let start = base + symbol.address() - linked_at;
                self.functions
                    .push((start..start + symbol.size(), name.into()));
            }
        }
        Ok(())
    }

    /// An address in each function of a stack, the innermost first.
    pub fn unwind(&mut self, registers: Registers, stack: &[u8]) -> Vec<u64> {
        #[cfg(target_arch = "x86_64")]
        let first = registers.instruction;
        #[cfg(target_arch = "aarch64")]
        let first = registers.link;
        let native = UnwindRegsNative::new(first, registers.stack, registers.frame);
        let mut read = |address: u64| {
            let rest = address
                .checked_sub(registers.stack)
                .and_then(|at| stack.get(at as usize..));
            rest.and_then(<[u8]>::first_chunk)
                .map(|&word| u64::from_ne_bytes(word))
                .ok_or(())
        };
        let mut frames =
            self.unwinder
                .iter_frames(registers.instruction, native, &mut self.cache, &mut read);
        let frames = std::iter::from_fn(|| frames.next().ok()?);
        frames
            .take(FRAMES_MAX)
            .map(|frame| frame.address_for_lookup())
            .collect()
    }

    /// The function at an address, or else its file.
    pub fn name(&self, address: u64) -> String {
        let before = self
            .functions
            .partition_point(|(range, _)| range.start <= address);
        match self.functions[..before].last() {
            Some((range, name)) if range.contains(&address) => demangle(name),
            _ => {
                let file = self
                    .files
                    .iter()
                    .find(|(range, _)| range.contains(&address));
                file.map_or("[unknown]", |(_, name)| name).to_owned()
            }
        }
    }
}

/// Spells out a symbol of Rust, or one of Luau's C++ without its parameters.
fn demangle(symbol: &str) -> String {
    let of_rust = rustc_demangle::try_demangle(symbol).map(|name| format!("{name:#}"));
    let of_cpp = || {
        // The name of a C function could pass for that of a type.
        let parsed =
            cpp_demangle::Symbol::new(Some(symbol).filter(|it| it.starts_with("_Z"))?).ok()?;
        let options = cpp_demangle::DemangleOptions::new()
            .no_params()
            .no_return_type();
        parsed.demangle_with_options(&options).ok()
    };
    of_rust
        .ok()
        .or_else(of_cpp)
        .unwrap_or_else(|| symbol.to_owned())
}

/// A line of /proc/self/maps: its addresses, whether they are code, and its file.
fn parse_mapping(line: &str) -> Option<(Range<u64>, bool, &str)> {
    let mut fields = line.splitn(6, ' ');
    let (start, end) = fields.next()?.split_once('-')?;
    let range = u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?;
    Some((
        range,
        fields.next()?.contains('x'),
        fields.nth(3)?.trim_start(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbols_of_rust_and_cpp_are_spelled_out() {
        for (symbol, name) in [
            ("_ZN4core3fmt5write17h0123456789abcdefE", "core::fmt::write"),
            ("_Z12luau_executeP9lua_State", "luau_execute"),
            ("_ZN4Luau6Parser9parseStatEv", "Luau::Parser::parseStat"),
            ("memcpy", "memcpy"),
            ("f", "f"),
        ] {
            assert_eq!(demangle(symbol), name);
        }
    }
}
