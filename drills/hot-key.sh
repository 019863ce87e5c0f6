#!/usr/bin/env bash
# All clients write one key. No split can spread that: the page has to point at the region.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3
write_data

step "Write one key from many clients"
start_clock
spawn load "$kiva" bench --workload raw-put --schedulers "$(schedulers)" --keys 1 --clients 64 --seconds 180
is_contended() { status_names hot_region || status_names lock_conflicts; }
wait_for "bottleneck" is_contended
took "Reported"
leader="$(ctl status --json | grep -o '"leader_store":[0-9]*' | sed -n '1s/.*://p')"
for n in 1 2 3; do [[ "$(store_id "$n")" == "$leader" ]] && busy="$(status_address "$n")"; done
show "$busy" 'kiva_command_stage_seconds_sum.*raw_put'

step "Stop these clients"
start_clock
stop load
wait_for "end of the bottleneck" status_names workload
healthy_again
check_data
