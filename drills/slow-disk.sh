#!/usr/bin/env bash
# The disk of a store takes 0.7 s for a sync. The store gives its leaders away, so that clients do
# not wait for it, until its disk is replaced.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3
write_data
ctl region split a b c d e f >/dev/null
spawn clients "$kiva" bench --schedulers "$(schedulers)" --workload raw-put --keys 100 \
    --clients 2 --rate 10 --seconds 600
leaders='tikv_raftstore_region_count.type="leader".'

step "Slow down the disk of store 3"
printf '[store]\nsync-delay-us = 700000\n' >"$dir/store-3.toml"
stop store-3
start_clock
start_store 3
wait_for "warning" status_names disk_slow
took "Reported"
wait_for "metric" has_metric "$(member_address 1)" '^pd_cluster_status.*store_slow_count.* 1$'
wait_for "move of the leaders" has_metric "$(status_address 3)" "^$leaders 0$"
took "Store 3 leads no region"
show "$(status_address 3)" "kiva_store_slow|kiva_log_sync_seconds_(sum|count)|$leaders"

step "Clients are served by the other two"
ctl raw put new value
check_data

step "Give store 3 a fast disk again"
rm "$dir/store-3.toml"
stop store-3
start_clock
start_store 3
wait_for "store 3" fetch "$(status_address 3)/readyz"
healthy_again
wait_for "return of leaders" has_metric "$(status_address 3)" "^$leaders [1-9]"
took "Store 3 leads regions"
show "$(status_address 3)" "kiva_store_slow|kiva_log_sync_seconds_(sum|count)|$leaders"
check_data
