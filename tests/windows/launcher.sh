#!/bin/sh
# Starts CPython for Windows under Wine. install.sh copies this file into its folder, as `python`.
folder=$(cd "$(dirname "$0")" && pwd)
programs=$folder/wine/usr/lib/wine

export WINEPREFIX="$folder/prefix" WINEDEBUG=-all
export WINEPATH="Z:$folder/cpython/Library/bin"
# Wine must not download Mono and Gecko, or write menus. Python gets Microsoft's C runtime instead of Wine's.
# Without the mount manager, which `os.stat` would ask each time, that function is several times as fast.
export WINEDLLOVERRIDES='mscoree,mshtml,mountmgr.sys,winemenubuilder.exe=;ucrtbase=n,b'
# With this locale, Windows has the code page 1252, as in western Europe and America.
export LC_ALL=C.UTF-8
unset DISPLAY TERM TMPDIR PYTHONIOENCODING PYTHONUTF8

# Wine's services start before Python, or they would inherit its pipes and keep them open. They end a minute after the
# last program. Now and then, their start freezes.
for _ in 1 2 3; do
    "$programs/wineserver" --persistent=60 </dev/null >/dev/null 2>&1
    if timeout --kill-after 5 180 "$programs/wine64" cmd /c exit </dev/null >/dev/null 2>&1; then
        exec "$programs/wine64" "$folder/cpython/python.exe" "$@"
    fi
    "$programs/wineserver" --kill
done
echo "Wine has not started in three tries; delete $folder, and run 'make test-windows' again" >&2
exit 1
