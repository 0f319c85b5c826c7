#!/bin/sh
# Writes random passwords for docker-compose.yml into .env (or FILE), which only you can read. Creates results/, where
# the containers write as your user. An existing file is not changed.
set -eu

file=${1:-.env}
if [ -e "$file" ]; then
    echo "$file exists already, and was not changed"
    exit 0
fi
random() { od -An -N24 -tx1 /dev/urandom | tr -d ' \n'; }
# if run by root, the containers use the unprivileged user of the image
uid=$(id -u) gid=$(id -g)
[ "$uid" -ne 0 ] || { uid=10001 gid=10001; }

umask 077
cat > "$file" <<END
ROLEML_BROKER_PASSWORD=$(random)
ROLEML_ERLANG_COOKIE=$(random)
ROLEML_BROKER_IMAGE=rabbitmq:4.3-management
ROLEML_DEVICE_FILE=device.yaml
ROLEML_UID=$uid
ROLEML_GID=$gid
END
mkdir -p -m 755 results
[ "$(id -u)" -ne 0 ] || chown "$uid:$gid" results
echo "passwords are in $file; the user is roleml"
