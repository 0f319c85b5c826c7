#!/bin/sh
# Installs Debian's Node.js and npm if they are missing, and then the packages of examples/node and examples/onnx.
# If these are up to date, this does nothing. It never waits for input.
set -eu

say() { echo "install-node.sh: $*" >&2; }

if ! command -v node >/dev/null || ! command -v npm >/dev/null; then
    if ! command -v apt-get >/dev/null; then
        say "this needs apt-get: on other systems, install Node.js 18 or newer yourself"
        exit 1
    fi
    as_root=
    if [ "$(id -u)" -ne 0 ]; then
        if ! command -v sudo >/dev/null || ! sudo -n true 2>/dev/null; then
            say "there is no Node.js, and installing it needs root: sudo apt-get install nodejs npm"
            exit 1
        fi
        as_root="sudo -n"
    fi
    say "installing Node.js and npm"
    $as_root apt-get update -qq </dev/null
    $as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends -o Dpkg::Use-Pty=0 nodejs npm </dev/null >/dev/null
fi

cd "$(dirname "$0")/../examples"
for example in node onnx; do
    # npm writes this file at the end of an installation.
    if [ -z "$(find $example/node_modules/.package-lock.json -newer $example/package-lock.json 2>/dev/null)" ]; then
        (cd $example && npm ci --include=dev --ignore-scripts --no-audit --no-fund </dev/null)
    fi
done
