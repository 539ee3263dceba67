# shellcheck shell=bash
# Sourced in this folder: `fuzz` runs a target, and `shrink` minimises a corpus. With FUZZ_QUICK=1
# they use an unoptimised build by stable Rust, without cargo-fuzz or AddressSanitizer.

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
        quick_build "$1" && "target/quick/debug/$1" -merge=1 "$kept" "${@:2}" && rm "$2"/* && mv "$kept"/* "$2" && rmdir "$kept"
    else
        cargo +nightly fuzz cmin --fuzz-dir . "${@:1:2}" -- "${@:3}"
    fi
}
