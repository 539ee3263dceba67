# Sourced by the tests that are no Rust: what they need of the machine, checked and fetched.
# Whoever sources it has set `name`, which is told with each failure.
export PYTHONDONTWRITEBYTECODE=1

fail() {
    echo "$name: FAILED: $*" >&2
    exit 1
}

command -v python3 >/dev/null || fail "python3 is missing: install Python"
python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' ||
    fail "$(python3 --version) is too old: CONTRIBUTING.md names the version to install"
command -v flock >/dev/null || fail "flock is missing: install util-linux"

# Where what is fetched and made is kept, beside what cargo builds.
target=$(cargo metadata --format-version 1 --no-deps --offline |
    python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')
kept=$target/$name
mkdir -p "$kept"

# Builds the node, the measuring program and the examples. With any other choice of targets cargo
# would pick other features than for `cargo test --workspace`, and compile most crates again.
# HC_BUILT says that the stage `build` has just run. Even with nothing to do, cargo would wait for any other build.
build_programs() {
    [[ -n ${HC_BUILT:-} ]] || cargo build --quiet --workspace --bins --examples
}

# Prints where the node is: the binary named, or a build of this tree, which has assertions unless HC_OPTIMISED is set.
find_node() {
    if [[ -n ${1:-} ]]; then
        realpath "$1"
    elif [[ -n ${HC_OPTIMISED:-} ]]; then
        cargo build --quiet --release --bin hypercache && echo "$target/release/hypercache"
    else
        build_programs && echo "$target/debug/hypercache"
    fi
}

# Has one of us at a time do the rest of the arguments as a command.
alone() {
    local lock
    exec {lock}>"$kept/lock"
    flock "$lock"
    "$@"
    exec {lock}>&-
}

# Makes the environment of these files of pinned requirements, one for each set of them and each
# Python, and sets `python` to its interpreter.
make_environment() {
    local wanted
    wanted=$({ python3 -VV; cat "$@"; } | sha256sum | cut -c1-16)
    python=$kept/$wanted/bin/python
    if [[ ! -e $kept/$wanted/complete ]]; then
        rm -rf "${kept:?}/$wanted"
        make_venv "$kept/$wanted"
        "$python" -m pip install --quiet --disable-pip-version-check --no-deps --require-hashes \
            --only-binary :all: "${@/#/--requirement=}" || fail "its packages cannot be installed"
        touch "$kept/$wanted/complete"
    fi
}

# Debian's python3 comes without pip.
make_venv() {
    if python3 -c 'import ensurepip' 2>/dev/null; then
        python3 -m venv "$1"
        return
    fi
    local root wheels
    root=$(kept=$target alone unpack_debian python3-pip-whl)
    wheels=("$root"/usr/share/python-wheels/pip-*.whl)
    python3 -m venv --without-pip "$1"
    "$1/bin/python" "${wheels[0]}/pip" install --quiet --no-index "${wheels[0]}"
}

# Unpacks the source of a Python package in the version that a file of requirements pins: only it has the tests. A function
# adapt_PACKAGE may change them.
fetch_source() {
    local pinned
    pinned=$(grep --only-matching "^$1==[0-9.]*" "$2")
    [[ ! -e $kept/$pinned ]] || return 0
    rm -rf "${kept:?}/$1"
    "$python" -m pip download --quiet --disable-pip-version-check --no-deps --no-binary :all: --dest "$kept/$1" "$pinned" ||
        fail "the source of $pinned cannot be fetched"
    tar -xzf "$kept/$1"/*.tar.gz -C "$kept/$1" --strip-components 1
    ! declare -F "adapt_${1/-/_}" >/dev/null || "adapt_${1/-/_}" "$kept/$1/tests"
    touch "$kept/$pinned"
}

# Puts programs on the PATH, each given as PROGRAM=PACKAGE or PROGRAM=PACKAGE,PACKAGE. Those that the machine lacks come
# from Debian's packages, which are unpacked under the target directory: that needs no root.
need_programs() {
    local wanted
    PATH=$PATH:$target/debian/bin
    for wanted; do
        command -v "${wanted%=*}" >/dev/null || kept=$target alone fetch_program "${wanted%=*}" "${wanted#*=}"
    done
}
fetch_program() {
    local program=$1 wrapper=$target/debian/bin/$1 root found libraries
    root=$(unpack_debian "$2") || exit
    libraries=$(printf '%s:' "$root"/{usr/,}lib/*-linux-gnu)
    found=$(PATH=$root/usr/bin:$root/bin:$root/usr/sbin:$root/sbin type -P "$program") || fail "no package has $program"
    printf '#!/usr/bin/env bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "${libraries%:}" "$found" >"$wrapper.new"
    chmod +x "$wrapper.new"
    mv "$wrapper.new" "$wrapper"
}

# Unpacks PACKAGE or PACKAGE,PACKAGE once, with the dependencies that the machine lacks, and prints the folder. Each gets
# its own, because another suite may be running what was unpacked before.
unpack_debian() {
    local place=$target/debian root=$target/debian/unpacked/$1 packages file
    local apt=(apt-get -qq -o "Dir::State::lists=$place/lists" -o "Dir::Cache=$place/cache" -o Debug::NoLocking=1)
    IFS=, read -ra packages <<<"$1"
    if [[ ! -e $root/complete ]]; then
        command -v apt-get >/dev/null || fail "install ${packages[*]} (Debian's names), which only apt-get can fetch"
        mkdir -p "$root" "$place"/{bin,lists/partial,cache/archives/partial}
        { "${apt[@]}" update && "${apt[@]}" install --yes --download-only --reinstall --no-install-recommends "${packages[@]}"; } \
            >"$place/apt.log" 2>&1 || fail "${packages[*]} cannot be fetched: see $place/apt.log"
        for file in "$place"/cache/archives/*.deb; do
            dpkg-deb --extract "$file" "$root" || fail "$file cannot be unpacked"
            rm "$file"
        done
        touch "$root/complete"
    fi
    redirect_links "$root" || fail "the links in $root cannot be redirected"
    echo "$root"
}

# A package's links assume that it and its dependencies share one root. But the dependencies that the machine has are under /,
# and all else is under this folder. So point each link at the one of the two that has its target.
redirect_links() {
    local root=$1 link text path
    while IFS= read -r -d '' link; do
        text=$(readlink "$root/$link")
        [[ $text == /* ]] || text=/$(dirname "$link")/$text
        path=$(realpath --canonicalize-missing --no-symlinks "${text#"$root"}")
        [[ ! -e $root$path && ! -L $root$path ]] || path=$root$path
        # Another suite may be using a link that is right.
        [[ $root/$link -ef $path ]] || ln --symbolic --force --no-dereference "$path" "$root/$link" || return
    done < <(find "$root" -type l -printf '%P\0')
}

# Installs packages of Debian that are missing. Only root can, so what `.ci/run` reaches uses need_programs instead.
install_debian() {
    # One lock for all suites: apt runs only once at a time.
    dpkg --status "$@" >/dev/null 2>&1 || kept=$target alone install_debian_now "$@" || true
    dpkg --status "$@" >/dev/null 2>&1 ||
        fail "install what is missing of: $* (Debian's packages)"
}
install_debian_now() {
    ((EUID == 0)) && command -v apt-get >/dev/null &&
        { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@"; } >"$kept/apt.log" 2>&1
}

# Installs packages of conda-forge, such as valkey-server=9.1.0, once for each set of them, and prints
# the folder that has their bin/.
install_conda() {
    # One lock for all suites: several want the same packages.
    kept=$target alone install_conda_now "$@"
}
install_conda_now() {
    local prefix
    prefix=$target/conda/$(sha256sum <<<"$*" | cut -c1-16)
    if [[ ! -e $prefix/complete ]]; then
        command -v micromamba >/dev/null || fail "micromamba is missing: install it to get $* from conda-forge"
        rm -rf "$prefix"
        micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@" >&2 ||
            fail "$* cannot be installed from conda-forge"
        touch "$prefix/complete"
    fi
    echo "$prefix"
}
