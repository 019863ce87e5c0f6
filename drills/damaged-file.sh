#!/usr/bin/env bash
# A bit flips in a cold file of a running store, which leads all regions. The scrub finds it, no
# client notices, and the replica fetches the keys from the others.
source "$(dirname "$0")/lib.sh"

printf '[store]\nscrub-interval-ms = 5000\n' >"$dir/store-1.toml"
start_cluster 1 3
write_data
ctl store weight "$(store_id 1)" --leaders all >/dev/null
ctl store compact

step "Flip a bit in the largest table of store 1"
file="$(find "$dir/store-1/data/tree/tables" -type f -printf '%s %p\n' | sort -n | sed -n '$s/^[0-9]* //p')"
offset=$(($(stat --format %s "$file") / 2))
byte=$(od -An -tu1 -j "$offset" -N1 "$file")
printf "\\$(printf %o $((byte ^ 1)))" | dd of="$file" bs=1 seek="$offset" conv=notrunc status=none
start_clock
wait_for "metric" has_metric "$(status_address 1)" '^kiva_engine_damaged_files_total 1'
took "Found"

step "Clients read all rows meanwhile"
until grep -q 'this replica is whole again' "$dir/store-1.log" &&
    has_metric "$(status_address 1)" '^kiva_replicas_damaged 0' >/dev/null; do
    check_data >/dev/null
    ((SECONDS < 2 * patience)) || fail "the replica is not repaired"
done
took "Repaired"
wait_for "notice" status_names files_damaged
healthy_again
show "$(status_address 1)" 'kiva_engine_damaged|kiva_replicas_damaged'
check_data

step "Verify the files of store 1"
stop store-1
"$kiva" ctl data salvage --data-dir "$dir/store-1" --dry-run | grep 'all data is intact' ||
    fail "damage is left"
