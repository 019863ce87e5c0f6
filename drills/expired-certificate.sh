#!/usr/bin/env bash
# The certificate of a store expires, and is replaced without a restart.
source "$(dirname "$0")/lib.sh"

certs="$dir/certs"
cert() { "$kiva" cert --dir "$certs" "$@" >/dev/null; }

# Prints the settings of a process with the certificate NAME.
security() {
    printf '[security]\nca-path = "%s"\ncert-path = "%s"\nkey-path = "%s"\n' \
        "$certs/ca.pem" "$certs/$1.pem" "$certs/$1-key.pem"
}

cert ca
cert node 127.0.0.1
cert node 127.0.0.1 --name store-3
cert client admin
security node >"$config"
security store-3 >"$dir/store-3.toml"
scheme=https
ctl_flags=(--ca-path "$certs/ca.pem"
    --cert-path "$certs/admin.pem" --key-path "$certs/admin-key.pem")
curl_flags=(--cacert "$certs/ca.pem" --cert "$certs/admin.pem" --key "$certs/admin-key.pem")

start_cluster 1 3
write_data

step "Give store 3 a certificate for thirty seconds"
cert node 127.0.0.1 --name store-3 --lifetime 30s --out "$dir/short"
mv "$dir"/short/* "$certs"
wait_for "notice" status_names certificate_expiring
show "$(status_address 3)" kiva_certificate

step "Let it expire: open connections go on, new ones fail"
wait_for "error" status_names certificate_expired
if fetch "$(status_address 3)/readyz"; then fail "curl accepts the expired certificate"; fi
echo "-- the log of store 3"
wait_for "line in the log" grep "a certificate has expired" "$dir/store-3.log"
cat "$dir/last-attempt"
curl_flags+=(--insecure)
show "$(status_address 3)" kiva_certificate

step "Install a new certificate, and forget its key"
cert node 127.0.0.1 --name store-3 --out "$dir/renewed"
mv "$dir/renewed/store-3.pem" "$certs"
wait_for "warning" status_names certificate_rejected
show "$(status_address 3)" kiva_certificate
unset 'curl_flags[-1]'

step "Install the key too"
start_clock
mv "$dir/renewed/store-3-key.pem" "$certs"
wait_for "new certificate" fetch "$(status_address 3)/readyz"
took "New connections succeed"
healthy_again
show "$(status_address 3)" kiva_certificate
check_data
