# The launcher for shell scripts: processes on reserved ports, which end with the script.

set -euo pipefail

kiva="${KIVA_BIN:-kiva}"
first_port="${DRILL_PORT:-}"
launcher="$(dirname "${BASH_SOURCE[0]}")/run"
[[ -n $first_port ]] || first_port="$("$launcher" ports $$)"
dir="$(mktemp -d "${TMPDIR:-/tmp}/kiva-cluster-XXXXXX")"
declare -A pids=() log_starts=()

# Settings of scheduler members and stores, and further flags of servers.
config="$dir/kiva.toml"
: >"$config"
server_flags=()
members=1
patience=180

# Ends all processes. The logs stay after a failure.
finish() {
    local status=$? name
    for name in "${!pids[@]}"; do stop "$name" KILL; done
    if ((status == 0)); then
        rm -rf "$dir"
        printf '\nPassed.\n'
    else
        printf '\nFAILED. Logs and data are in %s.\n' "$dir" >&2
    fi
}
trap finish EXIT

# Addresses by number, from 1.
member_address() { echo "127.0.0.1:$((first_port + 2 * $1))"; }
peer_address() { echo "127.0.0.1:$((first_port + 2 * $1 + 1))"; }
store_address() { echo "127.0.0.1:$((first_port + 20 + 2 * $1))"; }
status_address() { echo "127.0.0.1:$((first_port + 20 + 2 * $1 + 1))"; }
schedulers() { for n in $(seq "$members"); do member_address "$n"; done | paste -sd,; }
initial_cluster() {
    for n in $(seq "$members"); do echo "member-$n=$(peer_address "$n")"; done | paste -sd,
}

fail() {
    echo "$*" >&2
    exit 1
}

# Runs a command in the background, with its output in NAME.log.
spawn() {
    local name="$1"
    shift
    : >>"$dir/$name.log"
    log_starts[$name]=$(($(wc -c <"$dir/$name.log") + 1))
    "$@" >>"$dir/$name.log" 2>&1 &
    pids[$name]=$!
}

# Prints the addresses of a server; fails until its latest process has announced them.
ready() { tail -c "+${log_starts[$1]}" "$dir/$1.log" | sed -n 's/^ready //p' | grep .; }

# Sends a signal to a process of `spawn`, TERM by default, and waits for its end. Leaves the exit
# status in $stopped.
stop() {
    kill "-${2:-TERM}" "${pids[$1]}" 2>/dev/null || true
    stopped=0
    wait "${pids[$1]}" 2>/dev/null || stopped=$?
    unset "pids[$1]"
}

# Starts the scheduler member N, with further flags.
start_member() {
    local n="$1"
    shift
    spawn "member-$n" "$kiva" scheduler --config "$config" --name "member-$n" \
        --data-dir "$dir/member-$n" --addr "$(member_address "$n")" \
        --peer-addr "$(peer_address "$n")" "${server_flags[@]}" "$@"
}

# Starts the store N, with further flags. It reads store-N.toml instead of $config if that exists.
start_store() {
    local n="$1" file="$config"
    shift
    [[ -e "$dir/store-$n.toml" ]] && file="$dir/store-$n.toml"
    spawn "store-$n" "$kiva" store --config "$file" --data-dir "$dir/store-$n" \
        --schedulers "$(schedulers)" --addr "$(store_address "$n")" \
        --status-addr "$(status_address "$n")" "${server_flags[@]}" "$@"
}

# Repeats a command until it succeeds, for $patience seconds at most. $1 names what is awaited.
wait_for() {
    local what="$1" end=$((SECONDS + patience))
    shift
    until "$@" >"$dir/last-attempt" 2>&1; do
        ((SECONDS < end)) || fail "no $what after $patience s: $(cat "$dir/last-attempt")"
        sleep 0.5
    done
}

eventually() { wait_for "success of $*" "$@"; }
