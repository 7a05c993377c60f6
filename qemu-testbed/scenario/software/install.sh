#!/bin/sh
# install.sh venv|inside|user: gives the user the module `six` and the program `report`, in the
# places where pip would install them. An emulated guest would need a minute to run pip.
set -eu
case $1 in
venv)
    prefix=$HOME/venv python=$HOME/venv/bin/python3
    python3 -m venv --without-pip "$prefix"
    ;;
inside)
    prefix=$PWD/.venv python=$PWD/.venv/bin/python3
    python3 -m venv --without-pip "$prefix"
    # A drain takes a smaller environment as files.
    fallocate -l 65M "$prefix/lib/large"
    ;;
user)
    prefix=$HOME/.local python=/usr/bin/python3
    ;;
esac
modules=$prefix/lib/$(basename "$(realpath /usr/bin/python3)")/site-packages
mkdir -p "$modules" "$prefix/bin"
echo "__version__ = '2.0+$1'" >"$modules/six.py"
printf '#!%s\nimport six\nprint("report", six.__version__)\n' "$python" >"$prefix/bin/report"
chmod +x "$prefix/bin/report"
