#!/usr/bin/env bash
# A block of records is damaged on two stores, and the third is gone for good. Nothing is deleted
# until the administrator insists, and a backup brings the keys back.
source "$(dirname "$0")/lib.sh"

for n in 1 2; do printf '[store]\nscrub-interval-ms = 2000\n' >"$dir/store-$n.toml"; done
start_cluster 1 3
write_data
ctl backup create "$dir/backup"
ctl store compact
region="$(ctl region find row/0500 --mode txn | awk 'NR == 2 { print $1 }')"

step "Lose store 3, and damage the first block of the largest table on the others"
for n in 3 2 1; do stop "store-$n"; done
for n in 1 2; do
    file="$(find "$dir/store-$n/data/tree/tables" -type f -printf '%s %p\n' | sort -n | sed -n '$s/^[0-9]* //p')"
    printf damage | dd of="$file" bs=1 seek=20 conv=notrunc status=none
    start_store "$n"
done
is_listed() { [[ "$(ctl region salvage "$region" --dry-run)" == *"ask other replicas"* ]]; }
for n in 1 2; do wait_for "metric" has_metric "$(status_address "$n")" '^kiva_replicas_damaged 1'; done
wait_for "lost keys" is_listed
show "$(status_address 1)" 'kiva_replicas_damaged'

step "A salvage is refused, because store 3 has the keys"
if ctl region salvage "$region" --yes; then fail "the keys are given up"; fi

step "Give them up"
ctl region salvage "$region" --yes --force
for n in 1 2; do wait_for "repair" has_metric "$(status_address "$n")" '^kiva_replicas_damaged 0'; done
echo "$(($(ctl export --txn --format csv --prefix row/ - | wc -l) - 1)) of 1000 rows are left."

step "Restore the rows beside the data, and copy them back"
ctl restore "$dir/backup" --prefix row/ --to-prefix old/row/ --no-metadata
ctl export --txn --format csv --prefix old/ - | sed 's,^old/,,' >"$dir/old.csv"
ctl import --txn --format csv "$dir/old.csv"
check_data
