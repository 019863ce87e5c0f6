#!/usr/bin/env bash
# The leading scheduler member is lost with its disk, and is replaced.
source "$(dirname "$0")/lib.sh"

can_lose_a_member() { [[ "$(status_text)" == *"and 1 scheduler member."* ]]; }

start_cluster 3 3
wait_for "third voter" can_lose_a_member
write_data

step "Lose the leading member"
lost="$(status_text | sed -n 's/^member-\([0-9]\) *leader.*/\1/p')"
page_of=$((lost % 3 + 1))
start_clock
stop "member-$lost" KILL
rm -rf "$dir/member-$lost"
ctl txn put after-the-loss 1
took "A transaction has committed"
wait_for "warning" status_names member_disconnected
took "Reported"
show "$(member_address "$page_of")" 'etcd_server_(has|is)_leader'

step "Start an empty member of the same name"
start_clock
start_member "$lost" --join "$(member_address "$page_of")"
wait_for "third voter" can_lose_a_member
healthy_again
show "$(member_address "$lost")" 'etcd_server_(has|is)_leader'
check_data
