#!/usr/bin/env bash
# Two of three stores start without their disks, and then from older copies of them.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3
write_data

step "Take copies of the directories of stores 2 and 3"
for n in 2 3; do
    stop "store-$n"
    cp -R "$dir/store-$n" "$dir/copy-$n"
    start_store "$n"
    wait_for "store $n" fetch "$(status_address "$n")/readyz"
done
ctl txn put after-the-copy 1
# A start tells the scheduler how far the log has grown.
for n in 2 3; do
    stop "store-$n"
    start_store "$n"
    wait_for "store $n" fetch "$(status_address "$n")/readyz"
done

step "Start both on empty directories"
for n in 2 3; do
    stop "store-$n"
    mv "$dir/store-$n" "$dir/disk-$n"
done
disconnected() { has_metric "$(member_address 1)" '^kiva_store_connected.* 0' | wc -l; }
both_are_disconnected() { (($(disconnected) == 2)); }
wait_for "disconnection" both_are_disconnected
for n in 2 3; do
    start_store "$n"
    wait_for "refusal of store $n" grep "Is the disk mounted" "$dir/store-$n.log"
    cat "$dir/last-attempt"
    stop "store-$n"
done

step "Start both from the copies"
for n in 2 3; do
    rm -r "$dir/store-$n"
    mv "$dir/copy-$n" "$dir/store-$n"
    start_store "$n"
    wait_for "store $n" grep "older copy" "$dir/store-$n.log"
    cat "$dir/last-attempt"
done
wait_for "warning" status_names regions_unavailable
show "$(member_address 1)" 'kiva_store_connected'

step "Start both with their disks"
start_clock
for n in 2 3; do
    stop "store-$n"
    rm -r "$dir/store-$n"
    mv "$dir/disk-$n" "$dir/store-$n"
done
for n in 2 3; do start_store "$n"; done
healthy_again

step "Stop store 1: the others have all data"
stop store-1 KILL
check_data
[[ "$(ctl txn get after-the-copy)" == 1 ]] || fail "the write after the copy is missing"
