# shellcheck shell=bash
# Sourced in this folder: `fuzz` runs a target, and `shrink` minimises a corpus. With FUZZ_QUICK=1
# they use a lightly optimised build by stable Rust, without cargo-fuzz or AddressSanitizer.

# unpack TARGET: writes the inputs of its corpus to target/corpus/TARGET/, a file each, as libFuzzer wants them.
unpack() {
    local name bytes
    rm -rf "target/corpus/$1"
    mkdir -p "target/corpus/$1"
    while read -r name bytes; do
        base64 --decode <<<"$bytes" >"target/corpus/$1/$name"
    done <"corpus/$1.txt"
}

# pack TARGET: the reverse. Sorted by name, so that a new input changes one line.
pack() {
    local file
    for file in "target/corpus/$1"/*; do
        echo "${file##*/} $(base64 --wrap 0 "$file")"
    done | sed 's/ $//' | LC_ALL=C sort >"corpus/$1.txt"
}

quick_build() {
    RUSTC_WRAPPER=$PWD/instrument cargo build --quiet --target-dir target/quick --bin "$1"
}

# fuzz TARGET FOUND CORPUS OPTION...
fuzz() {
    if [[ ${FUZZ_QUICK:-} == 1 ]]; then
        mkdir -p "artifacts/$1"
        quick_build "$1" && "target/quick/debug/$1" -artifact_prefix="artifacts/$1/" "${@:2}"
    else
        cargo +nightly fuzz run --fuzz-dir . "${@:1:3}" -- "${@:4}"
    fi
}

# shrink TARGET CORPUS OPTION...
shrink() {
    if [[ ${FUZZ_QUICK:-} == 1 ]]; then
        local kept
        kept=$(mktemp -d)
        quick_build "$1" && "target/quick/debug/$1" -merge=1 "$kept" "${@:2}" && rm "${2:?}"/* && mv "${kept:?}"/* "$2" && rmdir "$kept"
    else
        cargo +nightly fuzz cmin --fuzz-dir . "${@:1:2}" -- "${@:3}"
    fi
}
