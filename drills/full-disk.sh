#!/usr/bin/env bash
# Another program fills the disk of the stores. They refuse writes, serve reads and deletes, and
# take writes again once there is room.
#
# The disk is a tmpfs in a user namespace, so the drill needs no root and fills no real disk.
[[ -n "${DRILL_NAMESPACE:-}" ]] || DRILL_NAMESPACE=1 exec unshare -Urm bash "$0" "$@"
source "$(dirname "$0")/lib.sh"

mkdir "$dir/disk"
mount -t tmpfs -o size=2g tmpfs "$dir/disk"
for n in 1 2 3; do
    mkdir "$dir/disk/store-$n"
    ln -s "disk/store-$n" "$dir/store-$n"
done
start_cluster 1 3
write_data
ctl raw put obsolete value

# Fails if the stores prepare their next log segments between the two commands.
fill_disk() {
    local free_mib
    free_mib="$(df --output=avail -B1M "$dir/disk" | tail -1)"
    fallocate --length "$((free_mib - 150))M" "$dir/disk/ballast"
}

step "Fill the disk, except for 150 MiB"
wait_for "ballast" fill_disk
start_clock
for n in 1 2 3; do
    wait_for "metric" has_metric "$(status_address "$n")" '^kiva_disk_full 1'
done
wait_for "error" status_names disk_full
took "Reported"

step "A write is refused; reads and deletes work"
if ctl --timeout 3 raw put new value; then fail "a full store has accepted a write"; fi
check_data
ctl raw delete obsolete
show "$(status_address 1)" 'kiva_disk_full|tikv_store_size_bytes|kiva_refused_total.*disk_full'

step "Free the disk"
start_clock
rm "$dir/disk/ballast"
wait_for "write" ctl --timeout 3 raw put new value
took "Writes work"
healthy_again
show "$(status_address 1)" 'kiva_disk_full|tikv_store_size_bytes'
check_data

for n in 1 2 3; do stop "store-$n"; done
umount "$dir/disk"
