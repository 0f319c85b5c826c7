#!/bin/sh
# Installs the packages of examples/node and examples/onnx, unless they are up to date. It never waits for input.
set -eu

if ! node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2>/dev/null; then
    echo "install-node.sh: the examples need Node.js 26 or newer: see https://nodejs.org/en/download" >&2
    exit 1
fi

cd "$(dirname "$0")/../examples"
for example in node onnx; do
    # npm writes this file at the end of an installation.
    if [ -z "$(find $example/node_modules/.package-lock.json -newer $example/package-lock.json 2>/dev/null)" ]; then
        (cd $example && npm ci --include=dev --ignore-scripts --no-audit --no-fund </dev/null)
    fi
done
