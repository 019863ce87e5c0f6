#!/usr/bin/env bash
# A store's machine is lost for good, and a new one takes its place.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3
write_data

step "Lose store 3 with its disk"
lost="$(store_id 3)"
start_clock
stop store-3 KILL
rm -rf "$dir/store-3"
wait_for "warning" status_names store_disconnected
took "Reported"
wait_for "metric" has_metric "$(member_address 1)" "^kiva_store_connected.*\"$lost\".* 0"
show "$(member_address 1)" 'kiva_store_connected|pd_cluster_status.*store_(up|disconnected)'
check_data

step "Start an empty store at the same address"
start_clock
start_store 3
healthy_again
show "$(member_address 1)" 'kiva_store_connected|pd_regions_status.*(miss|down)'

step "Stop another store: the new one has all data"
stop store-1 KILL
check_data
