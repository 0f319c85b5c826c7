#!/bin/sh
# Installs Debian's prometheus and promtool for the tests of the alert rules. The service of the package is disabled.
# If both programs are installed already, this does nothing. It never waits for input.
set -eu

say() { echo "install-prometheus.sh: $*" >&2; }

if command -v prometheus >/dev/null && command -v promtool >/dev/null; then
    exit 0
fi
if ! command -v apt-get >/dev/null; then
    say "this needs apt-get: on other systems, install prometheus and promtool yourself"
    exit 1
fi
if [ "$(id -u)" -ne 0 ]; then
    if command -v sudo >/dev/null && sudo -n true 2>/dev/null; then
        exec sudo -n "$0" "$@"
    fi
    say "Prometheus is missing, and installing it needs root: sudo $0"
    exit 1
fi

say "installing Prometheus"
export DEBIAN_FRONTEND=noninteractive
install() { apt-get install -y -qq --no-install-recommends -o Dpkg::Use-Pty=0 "$1" </dev/null >/dev/null; }

# Packages run this program before they start their services. The exit code 101 forbids it.
policy=/usr/sbin/policy-rc.d
kept=$policy.roleml-kept
restore() {
    rm -f "$policy"
    [ ! -e "$kept" ] || mv "$kept" "$policy"
}
trap restore EXIT
trap 'exit 130' INT TERM
[ ! -e "$policy" ] || mv "$policy" "$kept"
printf '#!/bin/sh\nexit 101\n' > "$policy"
chmod 755 "$policy"

apt-get update -qq </dev/null
if ! command -v prometheus >/dev/null; then
    install prometheus
    if command -v systemctl >/dev/null; then
        systemctl disable --quiet prometheus.service || true
    fi
fi
# It has a package of its own after Debian 12.
command -v promtool >/dev/null || install promtool
