# shellcheck shell=sh
# /etc/profile resets PATH. In a Holon job whose tools count the CPUs of the cluster, this puts
# their wrappers back.
if [ -n "${HOLON_NPROC-}" ] && [ -d /usr/lib/holon/cpus ]; then
    for holon_tool in nproc ninja cmake cargo; do
        case $(command -v "$holon_tool") in
        /usr/lib/holon/cpus/*) ;;
        /*) PATH=/usr/lib/holon/cpus/$holon_tool:$PATH ;;
        esac
    done
    unset holon_tool
    # The user's profile, which runs later, puts the cargo of rustup ahead of the wrapper. Without
    # eval, an alias of that name would be a syntax error.
    if [ -x "${CARGO_HOME:-${HOME-}/.cargo}/bin/cargo" ] && ! alias cargo >/dev/null 2>&1; then
        eval 'cargo() {
            PATH=/usr/lib/holon/cpus/cargo:$PATH /usr/lib/holon/cpus/cargo/cargo "$@"
        }'
    fi
fi
