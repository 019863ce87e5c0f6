#!/usr/bin/env bash
# A table is deleted by mistake, and restored as of the second before, while the cluster runs.
source "$(dirname "$0")/lib.sh"

start_cluster 1 3

step "Back up, and keep a log of all changes"
ctl backup create "$dir/backups"
spawn log "$kiva" ctl --schedulers "$(schedulers)" backup log "$dir/backups" --interval 1s
# The table is younger than the backup, so only the log has it.
write_data
sleep 2

step "Delete the table, and continue with other work"
before="$(date -u +%FT%TZ)"
mapfile -t rows < <(seq -f 'row/%04g' 1000)
ctl txn delete "${rows[@]}"
ctl txn put other/key "written after the mistake"
[[ -z "$(ctl txn scan --prefix row/)" ]] || fail "the table is still there"
echo "Nothing reports the loss: to the cluster it is an ordinary transaction."
show "$(member_address 1)" 'pd_cluster_status.*store_up'

step "Restore the table as of $before"
start_clock
wait_for "log up to that second" ctl restore "$dir/backups" --at "$before" --prefix row/ --dry-run
ctl backup list "$dir/backups"
ctl restore "$dir/backups" --at "$before" --prefix row/
took "Restored"
check_data
[[ "$(ctl txn get other/key)" == "written after the mistake" ]] || fail "the later work is lost"
healthy_again
