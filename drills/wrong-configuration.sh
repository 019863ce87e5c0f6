#!/usr/bin/env bash
# A store is restarted with a mistake in its configuration, which `--check-config` would have found.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3
write_data
file="$dir/store-3.toml"

check_config() {
    "$kiva" store --check-config --config "$file" --data-dir "$dir/store-3" \
        --schedulers "$(schedulers)"
}

step "Check two mistakes while the store still runs"
for mistake in 'memory-byte = 2147483648' 'memory-bytes = 2048'; do
    printf '[store]\n%s\n' "$mistake" >"$file"
    if check_config; then fail "the check has accepted: $mistake"; fi
done
fetch "$(status_address 3)/readyz"

step "Restart the store with the second one anyway"
id="$(store_id 3)"
ctl store drain "$id"
start_clock
stop store-3
start_store 3
status=0
wait "${pids[store-3]}" || status=$?
tail -n 1 "$dir/store-3.log"
((status == 2)) || fail "the exit status is $status; systemd stops restarting only at 2"
wait_for "warning" status_names store_disconnected
took "Reported"
wait_for "metric" has_metric "$(member_address 1)" "^kiva_store_connected.*\"$id\".* 0"
show "$(member_address 1)" kiva_store_connected
check_data

step "Correct the file, check it, and start the store"
printf '[store]\nmemory-bytes = 2147483648\n' >"$file"
check_config
start_clock
start_store 3
wait_for "store 3" fetch "$(status_address 3)/readyz"
healthy_again
show "$(member_address 1)" kiva_store_connected
check_data
