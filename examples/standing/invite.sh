#!/bin/sh
# The service 'invite' of docker-compose.yml: it writes the invitations, and puts each into the volume of its
# container. The hub is also a user, so that 'docker compose exec hub roleml submit' works.
set -eu

rm -f /study/*.invitation /study/roleml-rules.yaml  # they would keep the keys of another ROLEML_DEVICE_FILE
roleml hub init /study --sites north,south,west --users hub --admins alice --device-file "$ROLEML_DEVICE_FILE"

deliver() { # FILE VOLUME
    chown roleml "/volumes/$2"
    install -o roleml -m 600 "/study/$1" "/volumes/$2/$1"
}
deliver hub.yaml hub
for name in north south west alice; do
    deliver "$name.invitation" "$name"
done
