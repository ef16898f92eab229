# Shared by .ci/run and .ci/full, which need root on Debian 12: installs the tools, runs suites and reports on them.
# A test that would skip for a missing tool fails here. Every suite runs, whatever failed before it.
export DEBIAN_FRONTEND=noninteractive SOTBUS_NO_SKIP=1 PIP_ROOT_USER_ACTION=ignore
export PYTHON=/usr/bin/python3  # Debian's optimised build; the suites are limited by CPU time

work=$(mktemp -d) || exit
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"  # other users work in it too

apt_install() {
    # Installing a server must not start it: the tests start their own.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
    fi
    apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

install_debian_tools() {
    apt-get update -qq || return
    apt_install python3 python3-venv git make jq tmux screen fuse3 sshfs strace e2fsprogs util-linux coreutils procps mount \
        bubblewrap user-mode-linux gcc libc6-dev kmod iproute2 nftables fish zsh tcsh curl nginx-light nodejs \
        openssh-server openssh-client openssh-client-ssh1 socat openssl nats-server redis-server \
        slurmctld slurmd slurm-client munge systemd xfsprogs
}

# pytest-timeout ends a hung test. This limit ends any other hang, so that the later suites still run.
limited=(timeout --foreground --verbose --kill-after 1m)

suites=()
declare -A budgets pids

measure() { # NAME COMMAND...: run the command with $suite set, and record its result and duration
    local suite=$1 start=$SECONDS result=ok
    printf '\n=== %s\n' "$suite"
    "${@:2}" || result=FAILED
    echo "$result" >"$work/$suite.result"
    echo $((SECONDS - start)) >"$work/$suite.seconds"
}

register() { # NAME BUDGET: add a suite to the summary. It has failed unless it records another result.
    suites+=("$1")
    budgets[$1]=$2
    echo FAILED >"$work/$1.result"
    echo 0 >"$work/$1.seconds"
}

run() { # NAME BUDGET COMMAND...: the budget is MINUTES:SECONDS on two cores, and exceeding it fails nothing
    register "$1" "$2"
    measure "$1" "${@:3}"
}

start() { # NAME BUDGET COMMAND...: run a suite in the background
    register "$1" "$2"
    measure "$1" "${@:3}" >"$work/$1.log" 2>&1 &
    pids[$1]=$!
}

finish() { # NAME: wait for a suite that runs in the background, and print its output
    wait "${pids[$1]}"
    cat "$work/$1.log"
}

print_row() { # NAME RESULT SECONDS BUDGET
    local remark=
    if [ -n "$4" ] && (($3 > 60 * ${4%:*} + 10#${4#*:})); then
        remark='  over budget'
    fi
    printf '%-14s %-6s %3d:%02d %7s%s\n' "$1" "$2" $(($3 / 60)) $(($3 % 60)) "$4" "$remark"
}

summarize() { # [BUDGET]: print the results, and fail if a suite has
    local name result failed=()
    printf '\n=== Results\n%28s %7s\n' time budget
    for name in "${suites[@]}"; do
        result=$(<"$work/$name.result")
        print_row "$name" "$result" "$(<"$work/$name.seconds")" "${budgets[$name]}"
        [[ $result = ok || $result = FLAKY ]] || failed+=("$name")
    done
    print_row total '' $SECONDS "${1-}"
    [ ${#failed[@]} = 0 ] || { echo "Failed: ${failed[*]}"; return 1; }
}
