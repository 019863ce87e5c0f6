#!/usr/bin/env bash
# All transactions lock the same two keys. No split can spread that: the page has to name the cause.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3
write_data
# The import was a burst on one region, too.
has_reported() { [[ "$(status_text)" == *"time in"* ]]; }
is_idle() { [[ "$(status_text)" == *"Idle."* ]]; }
wait_for "report of the import" has_reported
wait_for "end of its load" is_idle

step "Let 32 clients transfer money between two accounts"
start_clock
spawn load "$kiva" bench --schedulers "$(schedulers)" --workload bank --accounts 2 --pessimistic \
    --clients 32 --seconds 180
is_contended() { status_names hot_region || status_names lock_conflicts; }
wait_for "bottleneck" is_contended
took "Reported"
has_hot_region() { [[ "$(status_text)" == *"Hot regions"* ]]; }
wait_for "hot region" has_hot_region
leader="$(ctl status --json | grep -o '"leader_store":[0-9]*' | sed -n '1s/.*://p')"
for n in 1 2 3; do [[ "$(store_id "$n")" == "$leader" ]] && busy="$(status_address "$n")"; done
show "$busy" 'kiva_command_stage_seconds_sum.*kv_pessimistic_lock'

step "Stop these clients"
start_clock
stop load
wait_for "end of the bottleneck" status_names workload
healthy_again
check_data
