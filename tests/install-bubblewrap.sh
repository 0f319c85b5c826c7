#!/bin/sh
# Installs Debian's bubblewrap for the tests of the rule `sandbox`. If it is installed already, this does nothing. It
# never waits for input.
set -eu

say() { echo "install-bubblewrap.sh: $*" >&2; }

if command -v bwrap >/dev/null; then
    exit 0
fi
if ! command -v apt-get >/dev/null; then
    say "this needs apt-get: on other Linux systems, install bubblewrap yourself"
    exit 1
fi
if [ "$(id -u)" -ne 0 ]; then
    if command -v sudo >/dev/null && sudo -n true 2>/dev/null; then
        exec sudo -n "$0" "$@"
    fi
    say "bubblewrap is missing, and installing it needs root: sudo $0"
    exit 1
fi

say "installing bubblewrap"
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq </dev/null
apt-get install -y -qq --no-install-recommends -o Dpkg::Use-Pty=0 bubblewrap </dev/null >/dev/null
