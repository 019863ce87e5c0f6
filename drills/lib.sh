# Functions that all drills share. A drill sources this file; see README.md.

set -euo pipefail

kiva="${KIVA_BIN:-kiva}"
first_port="${DRILL_PORT:-}"
launcher="$(dirname "${BASH_SOURCE[0]}")/../crates/launcher/run"
[[ -n $first_port ]] || first_port="$("$launcher" ports $$)"
dir="$(mktemp -d "${TMPDIR:-/tmp}/kiva-drill-XXXXXX")"
declare -A pids=()

# Settings of scheduler members and stores, and further flags of servers and of ctl and curl.
config="$dir/kiva.toml"
: >"$config"
server_flags=()
ctl_flags=()
curl_flags=()
scheme=http
members=1

# Ends the drill's processes. The logs stay after a failure.
finish() {
    local status=$? name
    for name in "${!pids[@]}"; do stop "$name" KILL; done
    if ((status == 0)); then
        rm -rf "$dir"
        printf '\nThe drill has passed.\n'
    else
        printf '\nThe drill has FAILED. Logs and data are in %s.\n' "$dir" >&2
    fi
}
trap finish EXIT

# Addresses by number, from 1.
member_address() { echo "127.0.0.1:$((first_port + 2 * $1))"; }
peer_address() { echo "127.0.0.1:$((first_port + 2 * $1 + 1))"; }
store_address() { echo "127.0.0.1:$((first_port + 20 + 2 * $1))"; }
status_address() { echo "127.0.0.1:$((first_port + 20 + 2 * $1 + 1))"; }
schedulers() { for n in $(seq "$members"); do member_address "$n"; done | paste -sd,; }

step() { printf '\n== %s\n' "$*"; }

fail() {
    echo "$*" >&2
    exit 1
}

# Runs a command in the background, with its output in NAME.log.
spawn() {
    local name="$1"
    shift
    "$@" >>"$dir/$name.log" 2>&1 &
    pids[$name]=$!
}

# Sends a signal to a process of `spawn`, TERM by default, and waits for its end.
stop() {
    kill "-${2:-TERM}" "${pids[$1]}" 2>/dev/null || true
    wait "${pids[$1]}" 2>/dev/null || true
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

# Starts so many scheduler members and stores, and waits until the cluster is healthy.
start_cluster() {
    local n all
    members="$1"
    step "Start $1 scheduler member(s) and $2 store(s)"
    all="$(for n in $(seq "$1"); do echo "member-$n=$(peer_address "$n")"; done | paste -sd,)"
    for n in $(seq "$1"); do start_member "$n" --initial-cluster "$all"; done
    for n in $(seq "$2"); do start_store "$n"; done
    for n in $(seq "$2"); do wait_for "store $n" fetch "$(status_address "$n")/readyz"; done
    wait_for "a healthy cluster" ctl status
    status_text | sed -n 1p
}

ctl() { "$kiva" ctl --schedulers "$(schedulers)" "${ctl_flags[@]}" "$@"; }

status_text() { ctl status || true; }

# Prints the response of ADDRESS/PATH; fails unless its status is a success.
fetch() { curl --silent --fail --max-time 10 --noproxy '*' "${curl_flags[@]}" "$scheme://$1"; }

# Prints the id of the store N.
store_id() { fetch "$(status_address "$1")/status" | grep -o '"store_id":[0-9]*' | cut -d: -f2; }

# Repeats a command until it succeeds, for three minutes at most. $1 names what is waited for.
wait_for() {
    local what="$1" end=$((SECONDS + 180))
    shift
    until "$@" >"$dir/last-attempt" 2>&1; do
        ((SECONDS < end)) || fail "no $what after three minutes: $(cat "$dir/last-attempt")"
        sleep 0.5
    done
}

# Succeeds if the status has a message or a bottleneck of this name.
status_names() { [[ "$(ctl status --json || true)" == *"\"name\":\"$1\""* ]]; }

# Succeeds if a line of the metrics at ADDRESS matches a regular expression.
has_metric() { grep -E "$2" <<<"$(fetch "$1/metrics")"; }

# Prints what an administrator sees: the page of member $page_of (default 1), the lines of the
# metrics at ADDRESS that match a regular expression, and `ctl status`.
show() {
    echo "-- the page"
    fetch "$(member_address "${page_of:-1}")/" | grep -o '<h1>.*</h1>\(<ul>.*</span></li></ul></section><div class="cards">\)\?' |
        sed -e 's/<\/h1>\|<\/li>/\n/g' -e 's/<[^>]*>//g' -e 's/&quot;/"/g' -e 's/\n*$//' || echo "(no answer)"
    echo "-- the metrics of $1"
    has_metric "$1" "^($2)" || echo "(none)"
    echo "-- kiva ctl status"
    status_text
}

# Starts the clock that `healthy_again` reads.
start_clock() { clock_ms=$(date +%s%3N); }

# Prints the time since `start_clock`, after a description.
took() {
    local ms=$(($(date +%s%3N) - clock_ms))
    printf '%s after %d.%d s.\n' "$1" $((ms / 1000)) $((ms % 1000 / 100))
}

# Waits until the cluster is healthy, and prints how long that took since `start_clock`.
healthy_again() {
    wait_for "healthy cluster" ctl status
    took "Healthy"
}

# Writes a thousand transactional keys, which `check_data` expects unchanged.
write_data() {
    { echo key,value; seq -f 'row/%04g' 1000 | sed 's/.*/&,value of &/'; } >"$dir/rows.csv"
    ctl import --txn --format csv "$dir/rows.csv"
}

check_data() {
    ctl export --txn --format csv --prefix row/ - | cmp - "$dir/rows.csv" || fail "the data differs"
    echo "All rows are as they were written."
}
