#!/usr/bin/env bash
# All members of the scheduler are lost with their disks. A new cluster is restored from the backup
# and its log.
source "$(dirname "$0")/lib.sh"

start_cluster 3 3

step "Back up, and keep a log of all changes"
ctl backup create "$dir/backups"
spawn log "$kiva" ctl --schedulers "$(schedulers)" backup log "$dir/backups" --interval 1s
write_data
written="$(ctl tso --json | grep -o '"timestamp":[0-9]*' | cut -d: -f2)"
wait_for "log with the rows" ctl restore "$dir/backups" --at "$written" --prefix none/ --dry-run

step "Lose all three members with their disks"
start_clock
for n in 1 2 3; do
    stop "member-$n" KILL
    rm -rf "$dir/member-$n"
done
ctl_flags=(--timeout 2)
! ctl txn get row/0001 || fail "a transaction has worked without a scheduler"
show "$(status_address 1)" 'tikv_pd_request_duration_seconds_count'
ctl_flags=()
echo "-- /readyz of store 1"
curl --silent --noproxy '*' "$(status_address 1)/readyz?verbose"

step "Stop the log and the stores, and keep their directories until the restore is verified"
stop log KILL
for n in 1 2 3; do
    stop "store-$n" KILL
    mv "$dir/store-$n" "$dir/old-store-$n"
done
ctl backup list "$dir/backups"
ctl backup verify "$dir/backups"

start_cluster 3 3

step "Restore the latest moment"
ctl restore "$dir/backups"
healthy_again
check_data
show "$(member_address 1)" 'pd_cluster_status.*store_up'

step "Back up the new cluster: the old log cannot continue"
ctl backup create "$dir/backups"
