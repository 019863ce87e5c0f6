#!/usr/bin/env bash
# Two of three machines are lost with their disks, each with a store and a scheduler member. The
# cluster continues from the third, and grows again.
source "$(dirname "$0")/lib.sh"

start_cluster 3 3
write_data
wait_for "equal replicas" ctl region check
lost="$(store_id 1),$(store_id 2)"

step "Lose two machines"
start_clock
for n in 1 2; do
    stop "member-$n" KILL
    stop "store-$n" KILL
done
page_of=3
show "$(member_address 3)" 'etcd_server_has_leader'

step "Make the last member the only one"
stop member-3
ctl recover member --data-dir "$dir/member-3" --yes
start_member 3
wait_for "timestamp" ctl tso

step "Look at the plan, and recover the regions"
! ctl recover stores --yes || fail "a recovery has run without the names of the lost stores"
ctl recover stores --lost "$lost" --dry-run
ctl recover stores --lost "$lost" --yes
check_data
took "Served again"

step "A lost store is refused if it comes back"
start_store 1
wait_for "refusal" grep tombstone "$dir/store-1.log"
stop store-1

step "Add new machines"
for n in 1 2; do
    rm -rf "$dir/member-$n" "$dir/store-$n"
    start_member "$n" --join "$(member_address 3)"
    start_store "$n"
done
can_lose_a_machine() { [[ "$(status_text)" == *"1 store, and 1 scheduler member."* ]]; }
wait_for "three replicas of everything" can_lose_a_machine
healthy_again
show "$(member_address 3)" 'pd_cluster_status.*store_up'
check_data
