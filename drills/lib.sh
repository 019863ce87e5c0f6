# Functions that all drills share. A drill sources this file; see README.md.

source "$(dirname "${BASH_SOURCE[0]}")/../crates/launcher/launcher.sh"

# Further flags of ctl and curl.
ctl_flags=()
curl_flags=()
scheme=http

step() { printf '\n== %s\n' "$*"; }

# Starts so many scheduler members and stores, and waits until the cluster is healthy.
start_cluster() {
    local n
    members="$1"
    step "Start $1 scheduler member(s) and $2 store(s)"
    for n in $(seq "$1"); do start_member "$n" --initial-cluster "$(initial_cluster)"; done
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
