#!/bin/sh
# Creates a certificate authority, and certificates for a broker (server.pem) and for users, for tests of TLS.
# The broker user of an actor is <vhost>.<actor>, such as app.client1. This is the common name of its certificate,
# which RabbitMQ uses with ssl_cert_login_from = common_name. Do not copy ca.key to the broker or the actors.
set -eu

usage="usage: $0 FOLDER HOST USER...    (HOST: the name or IP address in the broker URL)"
folder=${1:?$usage}
host=${2:?$usage}
shift 2
for user in "$@"; do
    case $user in
        ca | server) echo "$0: no certificate for user $user: $user.pem belongs to the broker. The user of an" \
            "actor is <vhost>.<actor>, such as app.$user" >&2; exit 2 ;;
    esac
done
days=${DAYS:-365}
# Each actor has a copy of the authority, so it must outlive many certificates: it gets 30 years more.
authority_days=$((days + 10950))

umask 077
mkdir -p "$folder"
cd "$folder"

key() { openssl genpkey -quiet -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1" 2>/dev/null ||
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }

issue() { # NAME EXTENSIONS
    key "$1.key"
    openssl req -new -key "$1.key" -subj "/CN=$1" |
        openssl x509 -req -CA ca.pem -CAkey ca.key -CAcreateserial -days "$days" -extfile "$2" -out "$1.pem"
} 2>/dev/null

authority() {
    openssl req -x509 -new -key ca.key -days "$authority_days" -subj "/CN=RoleML test authority" \
        -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign -out ca.pem
}

if [ ! -e ca.key ]; then
    key ca.key
    authority
elif ! openssl x509 -in ca.pem -noout -checkend $((days * 86400)) > /dev/null; then
    end=$(openssl x509 -in ca.pem -noout -enddate)
    echo "$0: the authority expires before the new certificates, on ${end#*=}." >&2
    if openssl x509 -in ca.pem -noout -subject | grep -q "RoleML test authority"; then
        authority # with the same key and name, so the old ca.pem accepts the new certificates until its end
        echo "It has been extended. Give the new ca.pem to the broker and all actors before that day." \
            "For a hub, repeat 'roleml hub init'." >&2
    fi
fi

case $host in
    *[!0-9.:]*) name=DNS:$host ;;
    *) name=IP:$host ;;
esac
trap 'rm -f extensions' EXIT
printf 'basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth\nsubjectAltName=%s\n' "$name" > extensions
issue server extensions
printf 'basicConstraints=CA:FALSE\nextendedKeyUsage=clientAuth\n' > extensions
for user in "$@"; do
    issue "$user" extensions
done
