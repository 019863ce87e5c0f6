#!/usr/bin/env bash
# All nodes get a new binary, which turns out to be bad. They go back before the upgrade finishes.
#
# KIVA_OLD_BIN names the old binary; compat/old-binary builds one.
source "$(dirname "$0")/lib.sh"

new="$kiva"
old="${KIVA_OLD_BIN:?set it to an older binary of Kiva}"

# Old binaries have neither /readyz nor a status, so this check stands in for both.
can_spare_a_node() { wait_for "cluster that can spare a node" ctl upgrade check; }
has_replicas() { ! ctl upgrade check | grep 'region majority.*warning'; }

# Restarts the member or the store N with a binary.
restart() {
    local kind="$1" n="$2" binary="$3"
    can_spare_a_node
    [[ $kind == member ]] || ctl store drain "$(store_id "$n")"
    stop "$kind-$n"
    kiva="$binary" "start_$kind" "$n"
    wait_for "$kind $n" ready "$kind-$n"
}

step "Start three members and three stores with the old binary"
members=3
for n in 1 2 3; do kiva="$old" start_member $n --initial-cluster "$(initial_cluster)"; done
for n in 1 2 3; do kiva="$old" start_store $n; done
for n in 1 2 3; do wait_for "store $n" ready store-$n; done
can_spare_a_node
wait_for "replicas" has_replicas

step "Upgrade the members, hold the upgrade, then upgrade the stores"
start_clock
for n in 1 2 3; do restart member $n "$new"; done
ctl upgrade hold >/dev/null
for n in 1 2 3; do restart store $n "$new"; done
healthy_again
write_data
show "$(status_address 1)" kiva_cluster_version
echo "-- kiva ctl upgrade status"
ctl upgrade status

step "Take it back: the stores, then the members"
start_clock
for n in 1 2 3; do restart store $n "$old"; done
wait_for "healthy cluster" ctl status
show "$(member_address 1)" kiva_store_connected
if ctl upgrade finish; then fail "the upgrade has finished with old stores"; fi
for n in 1 2 3; do restart member $n "$old"; done
can_spare_a_node
took "Healthy with the old binary"

step "The old binary has the rows that the new one has written"
check_data
ctl region check
