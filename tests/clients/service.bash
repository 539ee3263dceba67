# Sourced by the suites after prepare.bash: fetches the proxy, and lets Python find service.py.
# shellcheck shell=bash
need_programs haproxy=haproxy
clients=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
export PYTHONPATH=$clients:$clients/../support

# Runs a command against a cluster behind a proxy. The first argument is the node's binary.
with_service() {
    python3 "$clients/with_service.py" "$@"
}
