#!/bin/sh
# install.sh FOLDER: sets up CPython for Windows under Wine, with this checkout and the pinned packages of `make unit`.
# FOLDER/python then starts it. This needs Debian on x86-64, but not root, and installs nothing outside of FOLDER.
set -eu

say() { echo "install.sh: $*" >&2; }

if [ $# -ne 1 ]; then
    say "name the folder to install into"
    exit 2
fi
KEYRING=/usr/share/keyrings/debian-archive-keyring.gpg
if [ "$(uname -m)" != x86_64 ] || [ ! -e /etc/debian_version ] || [ ! -e $KEYRING ]; then
    say "this needs Debian on x86-64; on other systems, run it in a container of Debian"
    exit 1
fi

PYTHON_VERSION=3.14
# Debian 12 has Wine 8, which lacks functions that the packages call.
WINE_SUITE=trixie
here=$(cd "$(dirname "$0")" && pwd)
checkout=$(cd "$here/../.." && pwd)
mkdir -p "$1"
folder=$(cd "$1" && pwd)
tools=$folder/tools/bin

install_tools() {
    "${PYTHON:-python3}" -m venv "$folder/tools"
    "$tools/pip" install --quiet --requirement "$here/tools.txt"
}

# Calls apt-get with package lists of our own, so that the system's lists stay as they are.
private_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null -o Dir::State::Lists="$PWD/lists" \
        -o Dir::State::Status=/dev/null -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" "$@" </dev/null
}

download_wine() {
    # shellcheck disable=SC1091,SC2016  # apt-get fills in the fields
    archive=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' |
        awk -v release="$(. /etc/os-release && echo "$VERSION_CODENAME")" '$1 == release && /\/debian\/?$/ {print $2; exit}')
    if [ -z "$archive" ]; then
        say "Debian's archive is not among the sources of apt"
        exit 1
    fi
    echo "deb [signed-by=$KEYRING] $archive $WINE_SUITE main" >sources.list
    private_apt update
    private_apt download wine64 libwine libz-mingw-w64 libc6 libunwind8
}

# Wine is unpacked with the C library that it was built for, since that of the system may be older.
install_wine() (
    usr=$folder/wine/usr
    libraries=$usr/lib/x86_64-linux-gnu
    rm -rf "$folder/wine" "$folder/downloads"
    mkdir -p "$folder/downloads/lists/partial"
    cd "$folder/downloads"
    download_wine
    for package in *.deb; do
        dpkg-deb --extract "$package" "$folder/wine"
    done
    for program in "$usr/lib/wine/wine64" "$usr/lib/wine/wineserver64"; do
        "$tools/patchelf" --set-interpreter "$libraries/ld-linux-x86-64.so.2" "$program"
        "$tools/patchelf" --force-rpath --set-rpath "$libraries" "$program"
    done
    # Debian's build expects to be in /usr, and its installation adds zlib1.dll.
    ln -sf wineserver64 "$usr/lib/wine/wineserver"
    ln -sfn . "$usr/share/wine/wine"
    dpkg-deb --info libwine_*.deb postinst | sed "s|=/usr/|=$usr/|" | sh -s configure
    rm -r "$folder/downloads"
)

# conda-forge has CPython for Windows as plain archives, with Microsoft's C runtime.
install_cpython() {
    rm -rf "$folder/cpython"
    "$tools/python" - "$PYTHON_VERSION" "$folder" <<'END'
import asyncio, os, sys
import rattler

async def install(version, folder):
    packages = await rattler.solve(["conda-forge"], [f"python={version}"], platforms=["win-64", "noarch"])
    await rattler.install(packages, f"{folder}/cpython", platform=rattler.Subdir("win-64"), show_progress=False)

asyncio.run(install(*sys.argv[1:]))
END
}

# Unlike pip, uv applies the conditions in constraints.txt to the system that it installs for.
install_packages() (
    packages=$folder/cpython/Lib/site-packages
    cd "$checkout"
    "$tools/uv" pip install --quiet --python "$tools/python" --target "$packages" --link-mode copy \
        --python-platform x86_64-pc-windows-msvc --python-version $PYTHON_VERSION \
        --constraint constraints.txt --build-constraint constraints.txt --editable '.[unit,plot]' # sweeps need plots
    rm "$packages"/*roleml.pth # it has the path of Linux
    echo "R:\\" >"$packages/roleml.pth"
)

# The checkout is drive R:. A program that worked on Z:, which is the root of Linux, would find /proc and /dev.
install_launcher() {
    cp "$here/launcher.sh" "$folder/python"
    mkdir -p "$folder/prefix"
    "$folder/python" -c '' </dev/null
    ln -sfn "$checkout" "$folder/prefix/dosdevices/r:"
}

# Runs a step, unless an earlier call of this script has completed it.
once() {
    if [ ! -e "$folder/.$1" ]; then
        say "$1"
        "$1"
        touch "$folder/.$1"
    fi
}

install_tools
once install_wine
once install_cpython
install_packages
install_launcher
(cd "$folder/prefix/drive_c" && "$folder/python" -c 'import ssl, sklearn, roleml.essentials' </dev/null)
