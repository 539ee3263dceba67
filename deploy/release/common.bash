# Sourced by the scripts that make a release. CONTRIBUTING.md says how they fit together.
# shellcheck disable=SC2034 # The scripts use these variables.
set -euo pipefail
shopt -s inherit_errexit
umask 022

fail() {
    echo "$0: $*" >&2
    exit 1
}

root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
revision=$(git -C "$root" rev-parse HEAD)
# Files carry the time of the commit, so the same binary gives the same packages and image again.
SOURCE_DATE_EPOCH=$(git -C "$root" log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# Architectures as Debian and OCI call them, and as compilers do.
declare -A machines=([amd64]=x86_64 [arm64]=aarch64)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
