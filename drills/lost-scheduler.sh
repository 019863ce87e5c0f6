#!/usr/bin/env bash
# All members of the scheduler are lost with their disks. A new scheduler is made from the directory
# of a store, and the stores keep their data.
source "$(dirname "$0")/lib.sh"

start_cluster 3 3
write_data

step "Lose all three members with their disks"
start_clock
for n in 1 2 3; do
    stop "member-$n" KILL
    rm -rf "$dir/member-$n"
done

step "Stop the stores, and create a scheduler for them"
for n in 1 2 3; do stop "store-$n"; done
ctl recover scheduler --from-store "$dir/store-1" --data-dir "$dir/member-1" --yes
start_member 1
for n in 1 2 3; do start_store "$n"; done
wait_for "data" ctl txn get row/0001
check_data
took "Served again"

step "Add members, and turn garbage collection on again"
for n in 2 3; do start_member "$n" --join "$(member_address 1)"; done
ctl config set gc-life-ms 600000
can_lose_a_machine() { [[ "$(status_text)" == *"1 store, and 1 scheduler member."* ]]; }
wait_for "three members" can_lose_a_machine
healthy_again
show "$(member_address 1)" 'pd_cluster_status.*store_up'
check_data
